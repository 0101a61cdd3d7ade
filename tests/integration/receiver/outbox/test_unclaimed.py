"""A leading relay sends rows without a claim, and marks them in groups."""
# ruff: noqa: F811 - fixtures

import asyncio
from concurrent.futures import Future
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest
from sqlalchemy import text

from orbit.runtime.throttle import Throttle
from receiver import App, outbox
from receiver.core.records.outbox.states import RowState
from receiver.outbox import sending, unclaimed
from receiver.outbox.records import claims
from receiver.outbox.records.claims import LOCKED_REASON, SendResult
from receiver.outbox.relay import Relay
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.relays import gap_locked, gate, is_claimed, leader, repeatable_read  # noqa: F401


@pytest.fixture
def endless_group(monkeypatch):
    """The time for the group after the first one never comes."""

    class FirstOnly(Throttle):
        is_used = False

        def request(self, key):
            if not self.is_used:
                self.is_used = True
                super().request(key)

    monkeypatch.setattr(unclaimed, "Throttle", FirstOnly)


@asynccontextmanager
async def leading(application, gate, handler=None):
    """Run a receiver whose relay leads, and has sent and marked the row `first`."""
    async with application.receiver(handler, ORBIT_URL=gate.url):
        await leader(application)
        await application.commit("first")
        await application.until(first="submitted")
        yield


async def sent(application, key):
    await eventually(application.tasks, lambda found: key in found)


async def test_nothing_is_committed_or_locked_before_the_submission(application, gate):
    async def look(_):
        async with repeatable_read(application) as connection:
            seen.extend(await connection.execute(text("SELECT * FROM receiver_outbox FOR UPDATE NOWAIT")))
            await connection.execute(outbox.task("charge", 0, key="first"))
            await connection.execute(outbox.task("charge", 0, key="other"))

    seen, gate.judge = [], look
    async with leading(application, gate):
        pass
    assert [(row.state, row.chosen_queue_id, row.due_at < row.created_at) for row in seen] == [("waiting", None, True)]
    assert (await application.rows())["first"]["chosen_queue_id"] == application.queue_id


@pytest.mark.usefixtures("endless_group")
async def test_after_a_silence_a_mark_goes_at_once_and_a_stop_writes_the_group_that_waits(application, gate):
    async with leading(application, gate):
        for key in ("second", "third"):
            await application.commit(key)
            await sent(application, key)
        await application.until(second="waiting", third="waiting")
    rows = await application.rows()
    assert (rows["second"]["state"], rows["second"]["due_at"]) == ("submitted", rows["third"]["due_at"])
    assert gate.sent == ["first", "second", "third"]


async def test_a_row_that_the_application_locks_is_sent_once_and_holds_up_no_other(application, gate, monkeypatch):
    async def lock(_):
        gate.judge = None
        await connection.execute(outbox.task("charge", 0, key="locked"))

    monkeypatch.setattr(unclaimed, "LEASE_S", 3600)
    async with leading(application, gate), repeatable_read(application) as connection:
        gate.judge = lock
        await application.commit("locked")
        await sent(application, "locked")
        await application.commit("other")
        await application.until(other="submitted", locked="waiting")
        await connection.commit()
        await application.all_submitted()
    assert gate.sent == ["first", "locked", "other"]


async def test_only_a_locked_row_is_marked_later_and_not_one_that_is_gone(application, receiver):
    """After a failover has lost a row and its task, the application may write that key again."""
    lane, own = receiver.lane(), application.queue_id
    await application.commit("gone", "locked")
    due = await lane.read(lambda tx: claims.poll(tx, own), budget_s=30)
    outcomes = dict.fromkeys(due.queues[""], SendResult(RowState.SUBMITTED, task_id="1" * 32))
    await application.sql("DELETE FROM receiver_outbox WHERE operation_key = 'gone'")
    async with repeatable_read(application) as connection:
        await connection.execute(outbox.task("charge", 0, key="locked"))
        left = await lane.run(lambda tx: claims.record_outcomes(tx, "", outcomes, relay_queue_id=own), budget_s=30)
    assert [row.key for row in left] == ["locked"]


@pytest.mark.long
async def test_after_marks_have_failed_the_row_is_claimed_and_says_what_holds_it(application, gate):
    async def lock(_):
        gate.judge = None
        connection = await locks.enter_async_context(gap_locked(application))
        submitted = "SELECT 1 FROM receiver_outbox FORCE INDEX (by_state) WHERE state = 'submitted' FOR SHARE"
        await connection.execute(text(submitted))

    async with leading(application, gate), AsyncExitStack() as locks:
        gate.judge = lock
        await application.commit("held")
        await eventually(application.rows, lambda rows: rows["held"]["reason"] == LOCKED_REASON)
        await locks.aclose()
        await application.all_submitted()
    assert await application.tasks() == ["first", "held"]


@pytest.mark.parametrize("other", ["name", "queue"])
async def test_a_row_that_another_receiver_could_send_is_claimed_first(application, gate, other):
    async def look(_):
        seen.append((await is_claimed(application, "second"), (await application.rows())["second"]["chosen_queue_id"]))

    async with leading(application, gate):
        pass
    own = application.queue_id
    await application.sql(
        "INSERT INTO receiver_state SELECT 'other', %s, name, value, updated_at FROM receiver_state"
        " WHERE name = 'database_id'",
        own if other == "name" else "f" * 32,
    )
    seen, gate.judge = [], look
    async with application.receiver(ORBIT_URL=gate.url):
        await leader(application)
        await application.commit("second")
        await application.until(second="submitted" if other == "name" else "refused")
    assert seen == ([(True, own)] if other == "name" else [])


@pytest.mark.long
@pytest.mark.parametrize("answer", ["an id", "no id", "none"])
async def test_a_task_goes_by_http_unless_the_own_worker_has_submitted_it(application, gate, monkeypatch, answer):
    def offer(*_):
        future = Future()
        if answer != "none":
            future.set_result("1" * 32 if answer == "an id" else None)
        return future

    async def run_with_worker(relay):
        relay.use_worker(SimpleNamespace(free=1, has_backlog=False, offer=offer, leaves_to_others=lambda _: False))
        await run(relay)

    run = Relay.run
    monkeypatch.setattr(Relay, "run", run_with_worker)
    monkeypatch.setattr(sending, "OFFER_TIMEOUT_S", 0.01 if answer == "none" else 3600)
    async with leading(application, gate):
        task_id = (await application.rows())["first"]["task_id"]
    expected = ("1" * 32, []) if answer == "an id" else (await application.task_id("first"), ["first"])
    assert (task_id, gate.sent) == expected


def app_with(what):
    app = App()
    task = app.task("charge")(lambda cents: 0)
    if what == "function":
        task.on_failure(lambda tx, event: None)
    return app, task


@pytest.mark.usefixtures("endless_group")
async def test_the_mark_of_a_task_with_a_function_waits_for_no_group(application, gate):
    """Otherwise, `task.result` would say PENDING to somebody who sees its rows."""
    async with leading(application, gate, app_with("function")[0]):
        await application.commit("second")
        await application.until(second="submitted")


@pytest.mark.usefixtures("endless_group")
async def test_a_task_after_one_that_has_ended_waits_for_no_group(application, gate, api, receiver):
    app, task = app_with("nothing")

    def commit_last():
        with application.engine.begin() as connection:
            connection.execute(task.statement(0, key="last", after=["member"], after_any_end=True))

    async with leading(application, gate, app):
        await application.commit("member")
        await sent(application, "member")
        await api.cancel(await application.task_id("member"))
        await eventually(receiver.views)
        await application.until(member="waiting")
        await asyncio.to_thread(commit_last)
        await until(lambda: "last" in gate.sent)
