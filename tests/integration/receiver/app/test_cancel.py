"""`task.cancel`, and how a worker looks revocations up."""

import asyncio

import pytest

from orbit.mysql.pool import LanePool
from orbit.sdk import InvalidRequest
from receiver.app.revoked import RevocationLookup, RevocationReader
from receiver.flows.records.revocations import FIND
from receiver.outbox.records.revocations import make_target
from receiver.testing import apply, make_event, run_tasks
from receiver.testing.results import QUEUE_ID
from tests.support.processes.waiting import until
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.manual_examples import engine_of

LOOKUP = RevocationLookup("a", (make_target("key", "a"),), 0)


async def cancel(shop, key, *, commit=True):
    def write():
        with engine_of(shop.run_dsn).connect() as connection:
            jobs.mail.cancel(key, connection)
            if commit:
                connection.commit()

    await asyncio.to_thread(write)


async def test_only_a_committed_cancellation_of_an_earlier_task_counts(shop):
    async def cancelling(tx, event):
        with pytest.raises(TypeError, match="acancel"):
            jobs.mail.cancel("by-a-result", tx)
        await jobs.mail.acancel("by-a-result", tx)

    await cancel(shop, "later")
    await shop.commit(*(jobs.mail.statement(key=key) for key in ("committed", "rolled-back", "by-a-result", "later")))
    await cancel(shop, "committed")
    await cancel(shop, "rolled-back", commit=False)
    await apply(cancelling, make_event(), dsn=shop.dsn)
    events = await run_tasks(jobs.app, dsn=shop.dsn)
    assert {one.key for one in events if (one.state, one.error_code) == ("CANCELLED", "REVOKED")} == {
        "committed",
        "by-a-result",
    }
    assert await shop.notes() == [("later", "sent"), ("rolled-back", "sent")]


async def test_a_wrong_call_says_what_to_change(shop):
    with pytest.raises(TypeError, match="session"):
        jobs.mail.cancel("a")
    with pytest.raises(InvalidRequest, match="key"):
        await cancel(shop, None)


async def test_only_an_application_that_revokes_waits_while_the_table_cannot_be_read(shop):
    hide, restore = (
        f"ALTER TABLE receiver_revocations RENAME COLUMN {one}" for one in ("kind TO hidden", "hidden TO kind")
    )
    async with LanePool(shop.run_dsn, 1, name="test") as lanes:
        revoked = RevocationReader(lanes, QUEUE_ID)
        await revoked.start()
        await shop.sql(hide)
        assert await revoked.find(LOOKUP) is None
        await shop.sql(restore)
        await cancel(shop, "a")
        assert await revoked.find(LOOKUP)
        await shop.sql(hide)
        finding = asyncio.create_task(revoked.find(LOOKUP))
        await until(lambda: revoked.problem)
        await shop.sql(restore)
        assert (bool(await finding), revoked.problem) == (True, None)


async def test_a_worker_is_ready_again_when_its_last_waiting_task_is_stopped(shop):
    await shop.sql("ALTER TABLE receiver_revocations RENAME COLUMN kind TO hidden")
    async with LanePool(shop.run_dsn, 1, name="test") as lanes:
        revoked = RevocationReader(lanes, QUEUE_ID)
        finding = asyncio.create_task(revoked.find(LOOKUP))
        await until(lambda: revoked.problem)
        finding.cancel()
        await asyncio.wait([finding])
        assert revoked.problem is None
    await shop.sql("ALTER TABLE receiver_revocations RENAME COLUMN hidden TO kind")


async def test_a_lookup_uses_the_primary_key(shop):
    rows = ", ".join(f"('id', '{number}', '', NULL, NOW())" for number in range(2000))
    await shop.sql(f"INSERT INTO receiver_revocations VALUES {rows}")
    query = FIND.sql({"kinds": ["id", "stamp"], "targets": ["1", "2"], "queue_id": QUEUE_ID}).decode()
    plan, *_ = await shop.sql(f"EXPLAIN FORMAT=TRADITIONAL {query}")
    assert (plan["key"], plan["type"]) == ("PRIMARY", "range")
