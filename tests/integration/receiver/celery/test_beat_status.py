"""What `status`, the dashboard and the metric say about the workers with `--beat`."""

import httpx
import pytest

from receiver.celery.beat.status import BeatStore
from receiver.celery.records.beat.lease import LEASE_S
from receiver.cli.commands.status import collect_status
from tests.support.platform.nodes import fresh_credentials
from tests.support.processes.scraped import Scraped
from tests.support.receiver.fixtures.beat_rows import JUST_RENEWED, write_entry, write_lease
from tests.support.receiver.fixtures.dashboard import Desk, desk  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

# ruff: noqa: F811 - the fixture

FAILURE = "the scheduler has raised KeyError"
MARKUP = '<img src=x onerror="alert(1)">'


async def test_only_a_long_gap_or_a_failure_is_a_problem(desk):
    cases = {
        "held": ({}, "one@shop", 0),
        "just killed": ({"age_s": LEASE_S + 1}, None, 0),
        "just stopped": ({"age_s": 1, "token": ""}, None, 0),
        "killed": ({"age_s": 600}, None, 1),
        "stopped": ({"age_s": 600, "token": ""}, None, 1),
        "failing in turns": ({"failure": FAILURE}, "one@shop", 1),
        "failed and stopped": ({"age_s": 600, "token": "", "failure": FAILURE}, None, 1),
    }
    for name, (lease, in_charge, count) in cases.items():
        await write_lease(desk.dsn, desk.settings.scope, **lease)
        status = await collect_status(desk.settings, None)
        assert (status["beat_in_charge"], len(status["problems"])) == (in_charge, count), name
        assert (FAILURE in "".join(status["problems"])) == ("failure" in lease), name
    for href in ("./", "schedules"):
        assert "receiver dismiss" in (await desk.open(href)).text


async def test_the_worker_and_the_last_runs_are_shown(desk, ran):
    await write_lease(desk.dsn, desk.settings.scope)
    await write_entry(desk.dsn, desk.settings.scope, "new", runs=0)
    await write_entry(desk.dsn, desk.settings.scope, MARKUP, task=MARKUP, schedule=MARKUP)
    await write_entry(desk.dsn, desk.settings.scope, "odd\x1b[2J", error="EncodeError")

    status = await collect_status(desk.settings, None)
    assert list(status)[-2:] == ["beat_in_charge", "beat_entries"]
    assert [(one["last_run_at"] and one["last_run_at"][:19], one["error"]) for one in status["beat_entries"]] == [
        ("2026-01-02T03:00:00", None),
        (None, None),
        ("2026-01-02T03:00:00", "EncodeError"),
    ]
    assert (status["problems"], status["verdict"]) == ([], "A schedule fails")

    answer = await ran.one("status", variables=desk.variables)
    assert (answer.code, answer.out.split()[-1], len(answer.said)) == (0, "beat_in_charge=one@shop", 3)
    assert ("EncodeError" in answer.said[0], "\x1b" in answer.said[0]) == (True, False)

    page = await desk.open("schedules")
    assert all(text in page.text for text in ("In charge one@shop", MARKUP, "never", "EncodeError"))
    assert not any(text in page.html for text in ("<img", "secret-turn"))


async def test_the_page_needs_no_permission_for_schedules(desk, tmp_path, node, platform_dsn):
    weak = await fresh_credentials(platform_dsn, schedule_access=False)
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=weak, dsn=desk.dsn, subscription_id="0" * 32
    )
    other = Desk(variables, desk.lanes, desk.dsn, None)
    assert (await other.open("schedules")).status == 503
    await write_lease(desk.dsn, other.settings.scope)
    assert "In charge one@shop" in (await other.open("schedules")).text


async def test_a_person_can_say_that_nobody_is_expected_any_more(desk, ran):
    await write_entry(desk.dsn, desk.settings.scope, "odd", error="EncodeError")
    await write_lease(desk.dsn, desk.settings.scope)
    assert not await BeatStore(desk.lanes, desk.settings.scope, budget_s=30).dismiss()
    assert (await collect_status(desk.settings, None))["beat_in_charge"] == "one@shop"

    await write_lease(desk.dsn, desk.settings.scope, age_s=600)
    assert (await ran.one("dismiss", variables=desk.variables)).out == "dismissed=1\n"
    status = await collect_status(desk.settings, None)
    assert (status["verdict"], "beat_entries" in status) == ("Everything works", False)


@pytest.mark.long
@pytest.mark.parametrize(
    ("age_s", "failure", "value"), [(JUST_RENEWED, None, 1), (JUST_RENEWED, FAILURE, 0), (LEASE_S, None, 0)]
)
async def test_any_receiver_has_the_metric(desk, age_s, failure, value):
    await write_lease(desk.dsn, desk.settings.scope, age_s=age_s, failure=failure)
    consuming = ReceiverProcess("consume", "--http", "127.0.0.1:0", variables=desk.variables)
    async with consuming as process, httpx.AsyncClient(timeout=30, trust_env=False) as client:
        (line,) = await process.logged(message("monitoring"))
        await process.logged(message("consuming"))
        metrics = Scraped((await client.get(f"http://{line['address']}/metrics")).text)
    assert metrics["receiver_beat_in_charge", "one@shop"] == value
