"""`receiver work` with a Celery app."""

import signal
from asyncio import to_thread
from contextlib import asynccontextmanager

import pytest

from orbit.sdk import OrbitClient
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, deliveries, message, outcome, receiver_variables

APP = "tests.support.receiver.celery_apps.jobs:app"


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return made | {"RECEIVER_HANDLER": APP}


@asynccontextmanager
async def working(variables, *options, **settings):
    async with ReceiverProcess("work", *options, variables=variables | {"CELERY_JOBS_SETTINGS": repr(settings)}) as one:
        await one.logged(message("working"))
        yield one


async def ends(shop):
    rows = await shop.sql("SELECT event->>'$.handler' AS name, event->>'$.state' AS state FROM receiver_inbox")
    return sorted((row["name"], row["state"]) for row in rows)


@pytest.mark.long
async def test_only_real_failures_are_open_and_celerys_settings_are_followed_or_named(variables, shop):
    await to_thread(jobs.moody.delay)
    await to_thread(jobs.crash.delay)
    async with (
        working(variables, "--queues", "celery", worker_direct=True) as process,
        OrbitClient.from_environment(variables) as client,
    ):
        assert await eventually(lambda: ends(shop), lambda found: len(found) == 4) == [
            ("celery.announce", "SUCCEEDED"),
            ("jobs.crash", "NEEDS_REVIEW"),
            ("jobs.moody", "CANCELLED"),
            ("jobs.moody", "FAILED"),
        ]
        causes = (await client.list_task_causes()).causes
    assert [(one.handler, one.cause.partition(":")[0], one.open) for one in causes] == [
        ("jobs.crash", "EXIT_3", 1),
        ("jobs.moody", "KeyError at tests/support/receiver/celery_apps/jobs.py", 1),
    ]
    (started,) = await process.logged(message("working"))
    assert (started["concurrency"], started["processes"]) == (2, True)
    (review,) = await process.logged(message("task needs review"))
    assert (review["handler"], review["level"]) == ("jobs.crash", "warning")
    assert any("worker_direct" in line.get("setting", "") for line in process.log)


@pytest.mark.long
async def test_celerys_options_a_time_limit_as_text_and_steps_that_cannot_run(variables, shop):
    await to_thread(jobs.add.delay, 1, 2)
    del variables["RECEIVER_HANDLER"]
    options = ("-A", APP.partition(":")[0], "-Q", "celery", "-c", "3", "-l", "info", "-n", "w1")
    async with working(variables | {"CELERY_JOBS_STEPS": "1"}, *options, task_time_limit="300") as process:
        assert await eventually(lambda: ends(shop)) == [("jobs.add", "SUCCEEDED")]
    (started,) = await process.logged(message("working"))
    assert started["concurrency"] == 3
    (failed,) = await process.logged(message("bootstep failed"))
    assert failed["reason"].startswith("KeyError")
    (left_out,) = await process.logged(lambda line: "bootsteps" in line.get("setting", ""))
    assert ("NeedsPool" in left_out["setting"], "Broken" in left_out["setting"]) == (True, False)


@pytest.mark.parametrize(
    ("option", "instead"), [("--schedule=file", "in the database"), ("-Ofair", "leave"), ("--pool=solo", "--threads")]
)
async def test_another_option_of_celery_says_what_to_use(option, instead):
    (answer,) = await ran(f"work {option}", variables={})
    assert answer.code == 2
    assert instead in answer.said[-1]


@pytest.mark.long
@pytest.mark.parametrize(
    "settings",
    [{"result_backend": "rpc://"}, {"broker_transport": "memory"}, {"imports": ["no"]}, {"task_time_limit": "5m"}],
)
async def test_a_wrong_setting_is_named_at_the_start(variables, settings):
    async with ReceiverProcess("work", variables=variables | {"CELERY_JOBS_SETTINGS": repr(settings)}) as process:
        assert (await process.ended())[0] == 2
    assert "Celery" in " ".join(process.noise)


@pytest.mark.long
async def test_kills_and_a_restore_lose_and_double_no_row_and_raise_no_false_alarm(variables, shop, platform_dsn):
    numbers = range(1, 61)
    expected = sorted(("", f"{word} {number}") for word in ("added", "credit") for number in numbers)
    for number in numbers:
        await to_thread(jobs.credit.delay, number)
    async with working(variables) as process:
        await process.logged(outcome("applied"))
        process.send(signal.SIGKILL)
        await process.ended()
    assert len(await shop.notes()) < len(expected), "the kill came too late"
    async with working(variables) as process:
        await eventually(lambda: ends(shop), lambda found: len(found) >= 2 * len(numbers), within_s=120)
        # A replay leaves a result that is not acknowledged to the next worker, which would not change its task.
        (started,) = await process.logged(message("consuming"))
        await eventually(
            lambda: deliveries(platform_dsn, started["subscription_id"]),
            lambda rows: {row["state"] for row in rows} == {"ACKED"},
            within_s=60,  # the killed worker's leases last 30 s
        )
    assert await shop.notes() == expected

    for table in ("receiver_inbox", "receiver_task_views", "receiver_outbox", "receiver_receipts", "notes"):
        await shop.sql(f"DELETE FROM {table}")
    _, status, accepted = await ran(
        "replay --missing --accept-lost-rows",
        "status --json",
        "replay --missing --accept-other-arguments",
        variables=variables | {"CELERY_JOBS_CHANGED": "7"},
    )
    assert accepted.code == 0, accepted
    async with working(variables):
        await eventually(
            lambda: shop.sql("SELECT state FROM receiver_outbox"),
            lambda rows: [row["state"] for row in rows] == ["submitted"] * len(numbers),
        )
    assert await shop.notes() == expected
    assert len(await ends(shop)) == 2 * len(numbers)
    assert len(status.objects[0]["outbox_changed_keys"]) == 1, (
        "only one task had other arguments, but all had other ids"
    )


@pytest.mark.parametrize(
    ("options", "named"),
    [
        (("-n", "mail@%H"), "--hostname"),
        pytest.param(("-Q", ","), "queues", marks=pytest.mark.long),
        pytest.param(("-B", "--scheduler", "a:b:c"), "scheduler", marks=pytest.mark.long),
        pytest.param(("-A", "a:b:c"), "--app", marks=pytest.mark.long),
    ],
)
async def test_a_wrong_value_of_one_of_celerys_options_is_named(variables, options, named):
    async with ReceiverProcess("work", *options, variables=variables) as process:
        assert (await process.ended())[0] == 2
    assert named in "".join(process.noise)
