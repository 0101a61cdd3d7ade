"""Retention and `receiver prune` keep what a waiting task needs, and remove joins that nobody needs."""
# ruff: noqa: F811 - fixtures

from asyncio import to_thread

import pytest
from celery import chord

from orbit.mysql.lane import Lane
from receiver.core.repair import RepairRefused
from receiver.core.retention import retention
from receiver.core.retention.dependencies import Dependencies
from receiver.flows.retention import joins
from tests.integration.receiver.app.test_retention import (  # noqa: F401 - fixtures
    NOTHING,
    ONLY_FAILED,
    everywhere,
    site,
)
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.celery_apps import flow_jobs as flows
from tests.support.receiver.celery_apps.flow_jobs import add, echo, gather
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.notes_shop import shop  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import receiver_variables

with_celery = pytest.mark.parametrize("handler", [f"{flows.__name__}:app"], ids=["celery"])
NEXT_YEAR_S = 365 * 24 * 3600


@pytest.fixture
def handler():
    return f"{jobs.__name__}:app"


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop, handler, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin)
    return made | {"RECEIVER_HANDLER": handler}


async def join_states(site):
    return sorted(row["state"] for row in await site.shop.sql("SELECT state FROM receiver_joins"))


async def until_joins(site, *states):
    await eventually(lambda: join_states(site), lambda found: found == sorted(states))


async def until_ended(site, key):
    await eventually(site.keys, lambda keys: key in keys["inbox"])
    await site.acknowledged()


async def is_empty(site):
    tables = ("receiver_joins", "receiver_members", "receiver_outbox")
    return not [table for table in tables if await site.shop.sql(f"SELECT 1 FROM {table}")]


@pytest.mark.long
async def test_members_stay_until_their_task_cannot_be_retried(site, monkeypatch):
    monkeypatch.setattr(joins, "MEMBERS_AT_ONCE", 1)
    await site.run(good="ok", bad="fail", other="ok")
    await site.shop.commit(jobs.moody.statement(["fail"], key="report", after=["good", "bad"]))
    await until_joins(site, "held")

    await site.remove(NOTHING)
    assert await site.keys() == {
        "outbox": {"good", "bad", "report"},
        "inbox": {"good", "bad"},
        "views": {"good", "bad"},
        "orbit": {"bad"},
    }
    await site.assert_no_loss()

    await site.retry(await site.task_id("bad"), "ok")
    await until_ended(site, "report")
    await site.remove(ONLY_FAILED)
    assert await site.keys() == everywhere("good", "bad", "report") | {"orbit": {"report"}}
    await site.remove(NOTHING)
    assert (await site.keys(), await is_empty(site)) == (everywhere(), True)
    await site.assert_no_loss()


@pytest.mark.long
@pytest.mark.parametrize("end", ["ok", "fail"])
async def test_an_endless_chain_keeps_only_its_last_link(site, end):
    await site.run(day0=end)
    for day in (1, 2, 3):
        delay = {"delay_s": NEXT_YEAR_S} if day == 3 else {}
        after = {"after": [f"day{day - 1}"], "after_any_end": True}
        await site.shop.commit(jobs.moody.statement([end], key=f"day{day}", **after, **delay))
    await until_ended(site, "day2")
    await until_joins(site, "released", "released", "released")
    await site.remove(NOTHING)
    keys = await site.keys()
    assert (keys["outbox"], keys["views"], await join_states(site)) == ({"day2", "day3"}, {"day2"}, ["released"])
    verified = await ran.one("verify", "--platform", variables=site.variables)
    assert verified.code == 0, verified


async def test_keys_count_before_a_receiver_has_made_their_join(shop, receiver):
    await shop.commit(*(jobs.moody.statement(["ok"], key=f"k{number}") for number in range(8)))
    await shop.commit(*(jobs.moody.statement(["ok"], after=[f"k{number}"]) for number in range(7)))
    async with Lane(receiver.dsns.run, name="test") as lane:
        assert await Dependencies(lane, "0" * 32).needed_keys(f"k{one}" for one in range(1, 8)) == {
            f"k{one}" for one in range(1, 7)
        }


@pytest.mark.long
async def test_retention_waits_while_more_failures_hold_tasks_than_orbit_can_keep(site, monkeypatch):
    monkeypatch.setattr(retention, "KEEP_MAX", 1)
    await site.run(first="fail", second="fail", other="ok")
    for count, key in enumerate(("first", "second"), start=1):
        await site.shop.commit(jobs.moody.statement(["ok"], key=f"after-{key}", after=[key]))
        await until_joins(site, *["held"] * count)
    with pytest.raises(RepairRefused):
        await site.remove(NOTHING)
    assert (await site.keys())["orbit"] == {"first", "second", "other"}

    await site.retry(await site.task_id("second"), "ok")
    await until_ended(site, "after-second")
    await site.remove(NOTHING)
    assert (await site.keys())["orbit"] == {"first"}


@pytest.mark.long
async def test_prune_keeps_the_members_of_a_task_that_orbit_can_retry(site):
    await site.run(needed="ok", free="ok")
    await site.shop.commit(
        jobs.moody.statement(["fail"], key="failed", after=["needed"]),
        jobs.moody.statement(["ok"], key="done", after=["free"]),
    )
    await until_ended(site, "failed")
    await until_ended(site, "done")
    await site.in_orbit("DELETE FROM deliveries WHERE subscription_id = %s", site.settings.subscription_id)
    times = {"outbox": "due_at", "inbox": "accepted_at", "task_views": "updated_at", "joins": "changed_at"}
    for table, column in times.items():
        await site.shop.sql(f"UPDATE receiver_{table} SET {column} = {column} - INTERVAL 9 DAY")
    variables = site.variables | {"ORBIT_RECEIVER_PRUNE_DSN": site.variables["ORBIT_RECEIVER_DSN"]}
    for _ in range(2):  # the second time, the failed task has no row
        pruned = await ran.one("prune", "--older-than", "2d", "--tasks", variables=variables)
        keys = await site.keys()
        assert (pruned.code, keys["outbox"], keys["views"]) == (0, {"needed"}, {"needed"})
        assert await join_states(site) == ["released"]


async def until_quiet(site, results):
    await eventually(site.views, lambda views: len(views) == results)
    await site.acknowledged()


@pytest.mark.long
@with_celery
async def test_a_failed_chord_goes_with_its_failed_member(site):
    await to_thread(chord([echo.s(1), echo.s(2)]), gather.s())
    await to_thread(chord([echo.s(1), add.s(1, "x")]), gather.s())
    await until_joins(site, "closed", "failed")
    await until_quiet(site, 7)
    await site.shop.sql("UPDATE receiver_joins SET changed_at = '2001-01-01'")
    await site.remove(ONLY_FAILED)
    assert await join_states(site) == ["failed"]
    await site.remove(NOTHING)
    assert await is_empty(site)


LATE_MEMBERS = {
    "member": lambda late: late(echo.s(2)),
    "first step": lambda late: late(echo.s(2)) | add.s(1),
    "large first step": lambda late: late(echo.s("x" * 300_000)) | add.s("y"),
    "compressed first step": lambda late: late(echo.s(2).set(compression="bzip2")) | add.s(1),
    "pickled first step": lambda late: late(echo.s(2).set(serializer="pickle")) | add.s(1),
    "member of an inner chord": lambda late: chord([late(echo.s(2)), late(echo.s(3))], gather.s()),
}


@pytest.mark.long
@with_celery
@pytest.mark.parametrize("name", LATE_MEMBERS)
async def test_a_chord_stays_while_a_task_leads_to_it(site, name):
    member = LATE_MEMBERS[name](lambda one: one.set(countdown=NEXT_YEAR_S))
    await to_thread(chord([echo.s(1), member]), gather.s())
    await until_quiet(site, 1)
    before = await join_states(site)
    await site.remove(NOTHING)
    assert await join_states(site) == before

    await to_thread(echo.apply_async, ("of no chord",), countdown=NEXT_YEAR_S, task_id="other")
    await site.shop.sql("DELETE FROM receiver_outbox WHERE state <> 'blocked' AND request NOT LIKE '%%other%%'")
    for _ in before:  # an inner chord goes first
        await site.remove(NOTHING)
    assert (await join_states(site), await site.shop.sql("SELECT 1 FROM receiver_outbox WHERE state = 'blocked'")) == (
        [],
        [],
    )


@pytest.mark.long
@with_celery
async def test_the_blocked_row_of_a_chord_that_was_sent_again_goes(site):
    for _ in range(2):
        header = [echo.s(one).set(countdown=NEXT_YEAR_S) for one in range(2)]
        await to_thread(chord(header, gather.s(), task_id="again").apply_async)
    blocked = "SELECT operation_key FROM receiver_outbox WHERE state = 'blocked'"
    assert len(await site.shop.sql(blocked)) == 2
    await site.remove(NOTHING)
    assert await site.shop.sql(blocked) == await site.shop.sql("SELECT operation_key FROM receiver_joins")
