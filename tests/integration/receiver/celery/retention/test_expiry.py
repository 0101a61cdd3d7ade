"""The expired rows of Celery's result backend, and the large messages that an end writes beforehand."""

from asyncio import to_thread
from functools import partial

import pytest
from celery import chord

from orbit.mysql.lane import Lane
from orbit.sdk import OrbitClient
from receiver.celery.messages import large
from receiver.celery.retention import expiry
from receiver.celery.retention.leftovers import LeftoverCleanup
from receiver.core.records.outbox.rows import Outbox
from receiver.testing import run_tasks
from tests.support.database.binlog import transaction_sizes
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import flow_jobs as flows
from tests.support.receiver.celery_apps.flow_jobs import add, echo, gather, length_of, text, unheard
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

MIB = 1024 * 1024


class Results:
    def __init__(self, receiver, lane):
        self.sql, self._dsn, self.lane = receiver.sql, receiver.dsns.run.render(), lane
        self.commit = partial(lane.run, budget_s=10)

    async def run(self, canvas):
        result = await to_thread(canvas.apply_async)
        while await run_tasks(flows.app, dsn=self._dsn, raise_errors=False):
            pass
        return result

    async def age(self, count, unit="DAY"):
        ago = f"- INTERVAL {count} {unit}"
        await self.sql(f"UPDATE receiver_results SET expires_at = expires_at {ago}, due_at = due_at {ago}")

    async def left(self, days=0):
        """Return the ids that have rows after a pass, so many days later."""
        if days:
            await self.age(days)
        await expiry.remove_expired(self.lane, self.commit)
        return {row["result_id"] for row in await self.sql("SELECT result_id FROM receiver_results")}


@pytest.fixture
async def results(receiver, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", receiver.dsns.run.render())
    async with Lane(receiver.dsns.admin, name="test") as lane:
        yield Results(receiver, lane)


@pytest.fixture
def variables(tmp_path, node, credentials, receiver):
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)


async def test_a_row_goes_when_it_has_expired_unless_it_is_locked(results, receiver, monkeypatch):
    monkeypatch.setattr(expiry, "PAGE_SIZE", 1)
    kept, locked, forgotten = [await results.run(echo.s(number)) for number in range(3)]
    await to_thread(forgotten.forget)
    await results.sql("UPDATE receiver_results SET due_at = '2001-01-01'")
    assert await results.left() == {kept.id, locked.id}
    assert not await results.sql("SELECT 1 FROM receiver_results WHERE due_at <> expires_at")

    await results.age(2)
    other = await to_thread(engine_of(receiver.dsns.run).connect)
    try:
        await to_thread(other.exec_driver_sql, f"UPDATE receiver_results SET state = 'X' WHERE result_id = '{locked}'")
        assert await results.left() == {locked.id}
    finally:
        await to_thread(other.close)
    assert await results.left() == set()


async def test_a_chord_keeps_the_values_of_its_members_until_it_is_closed(results):
    await results.run(chord([unheard.s(1), echo.s(2)], gather.s()))
    failed = await results.run(chord([unheard.s(1), echo.s(2), add.s(1, "x")], gather.s()))
    assert await results.left(days=2) == {one.id for one in failed.parent.results}
    await results.sql("UPDATE receiver_joins SET state = 'closed'")
    assert await results.left(days=1) == set()


async def test_pieces_stay_as_long_as_their_row_and_go_in_small_transactions(results, receiver, monkeypatch):
    monkeypatch.setattr(flows.app.backend.__class__, "_expires_s", 100 * 24 * 3600)
    result = await results.run(text.s(2 * MIB).set(task_id="twice"))
    (once,) = await results.sql("SELECT COUNT(*) AS n FROM receiver_results")
    await results.run(text.s(2 * MIB).set(task_id="twice"))
    await results.age(31)
    async with transaction_sizes(receiver.dsns.admin) as sizes:
        await results.left()
    assert await results.sql("SELECT COUNT(*) AS n FROM receiver_results") == [once], (
        "those of the first run are unused"
    )
    assert (len(await to_thread(result.get, timeout=0)), max(sizes) < 1.1 * MIB) == (2 * MIB, True)
    await to_thread(result.forget)
    assert await results.left() == set()


async def test_large_progress_goes_soon_after_it_was_replaced(results):
    async def copies_after(minutes):
        await results.age(minutes, "MINUTE")
        await results.left()
        (row,) = await results.sql("SELECT SUM(LENGTH(content)) AS size FROM receiver_results")
        return row["size"] // MIB

    for letter in "abc":
        await to_thread(echo.update_state, "busy", "PROGRESS", letter * MIB)
    assert await copies_after(0) == 3, "a reader may be about to ask for the pieces"
    assert await copies_after(2) == 1
    assert await copies_after(61) == 1
    assert await to_thread(lambda: echo.AsyncResult("busy").info) == "c" * MIB
    await results.run(echo.s(1).set(task_id="busy"))
    assert await copies_after(61) == 0


async def test_a_message_that_was_written_beforehand_waits_for_its_task(results, variables):
    await results.run(text.s(MIB) | length_of.s())
    rows = await results.sql("SELECT operation_key FROM receiver_outbox WHERE handler = %s", large.LARGE_HANDLER)
    async with OrbitClient.from_environment(variables) as client:
        leftovers = LeftoverCleanup(client, results.lane, results.commit)

        async def is_left():
            await leftovers.start_aging_bodies()
            await results.sql(
                "UPDATE receiver_outbox SET operation_key = 'away' WHERE handler = %s", large.LARGE_HANDLER
            )
            await leftovers.remove_bodies(await Outbox(results.lane, "").now())
            return bool(await results.sql("SELECT 1 FROM receiver_bodies"))

        back = "UPDATE receiver_outbox SET operation_key = %s WHERE handler = %s"
        await results.sql(back, "not yet", large.LARGE_HANDLER)
        assert await is_left()
        await results.sql(back, rows[0]["operation_key"], large.LARGE_HANDLER)
        assert not await is_left()


@pytest.mark.long
async def test_a_worker_without_a_retention_removes_them_or_names_the_grant(results, receiver, variables):
    await results.run(echo.s(1))
    await results.age(2)
    await results.sql("DELETE FROM receiver_outbox")
    variables |= {"RECEIVER_HANDLER": f"{flows.__name__}:app", "RECEIVER_RETENTION": "off"}
    async with ReceiverProcess("work", variables=variables) as worker:
        assert "GRANT DELETE" in str(await worker.logged(message("expired results not removed")))
    async with ReceiverProcess("work", variables=variables | {"ORBIT_RECEIVER_DSN": receiver.dsns.admin.render()}):
        await eventually(lambda: results.sql("SELECT 1 FROM receiver_results"), lambda rows: not rows)
