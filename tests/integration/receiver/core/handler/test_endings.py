"""What becomes of a call's session, listeners and threads after the function has returned."""

import asyncio
import gc
import threading
import weakref
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy import event
from structlog.testing import capture_logs

from orbit.mysql.errors import CommitUnconfirmed
from receiver.core.handler import threads
from receiver.core.handler.call import Handler
from receiver.core.handler.mistakes import Mistakes
from receiver.core.handler.running import ending
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.processes.waiting import DEADLINE_S, until
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import BUDGET_S, Note, add, apply, event_of, notes
from tests.support.timeouts import time_out
from toxiproxy import DropCommitOk, MySQLProxy


def after_commit(callback):
    """A plain handler with this listener."""
    return lambda tx, _: event.listen(tx.session, "after_commit", lambda _: callback())


def reasons(lines, name):
    return [line["reason"] for line in lines if line["event"] == name]


@pytest.fixture
def hanging():
    """A callback that hangs until the test ends. `begun` is set when it runs."""

    def hang():
        hang.begun.set()
        go.wait(DEADLINE_S)

    hang.begun, go = threading.Event(), threading.Event()
    yield hang
    go.set()


async def test_the_error_of_a_callback_is_logged(lane):
    with capture_logs() as lines:
        assert (await apply(lane, after_commit(lambda: 1 / 0))).applied
    (reason,) = reasons(lines, "on_commit callback failed")
    assert reason.startswith(f"ZeroDivisionError at {__file__}:")


async def test_a_callback_that_hangs_is_left_behind(lane, hanging, monkeypatch):
    monkeypatch.setattr(ending, "CALLBACK_TIMEOUT_S", 777)
    with capture_logs() as lines:
        applying = asyncio.create_task(apply(lane, after_commit(hanging)))
        await until(hanging.begun.is_set)
        await time_out(777)
        assert (await applying).applied
    assert reasons(lines, "on_commit callback failed") == ["it has not ended within 777 s"]


async def test_callbacks_that_a_stop_interrupts_are_logged(lane, hanging):
    with capture_logs() as lines:
        applying = asyncio.create_task(apply(lane, after_commit(hanging)))
        await until(hanging.begun.is_set)
        applying.cancel()
        await asyncio.wait([applying])
    assert reasons(lines, "on_commit callbacks not run") == ["the receiver is stopping"]


async def test_callbacks_run_although_hung_calls_have_used_up_the_threads(lane, monkeypatch):
    ran = []

    def handler(tx, _):
        event.listen(tx.connection, "commit", ran.append)
        (used_up := threading.Semaphore(0)).release = lambda: None
        monkeypatch.setattr(threads, "_thread_slots", used_up)

    assert (await apply(lane, handler)).applied
    assert len(ran) == 1


async def test_callbacks_wait_until_the_system_allows_a_thread(lane, monkeypatch):
    ran, refusals, start = [], [], threading.Thread.start

    def start_at_the_third_try(thread):
        if thread.name == threads.THREAD_NAME and len(refusals) < 2:
            refusals.append(thread)
            raise RuntimeError("can't start new thread")
        start(thread)

    def handler(tx, _):
        async def listen_afterwards(connection, own_thread):
            await until(lambda: not own_thread.is_alive())
            event.listen(connection, "commit", ran.append)
            monkeypatch.setattr(threading.Thread, "start", start_at_the_third_try)

        return listen_afterwards(tx.connection, threading.current_thread())

    assert (await apply(lane, handler)).applied
    assert (len(refusals), len(ran)) == (2, 1)


@pytest.mark.usefixtures("lane")
async def test_callbacks_are_logged_if_a_commits_outcome_stays_unknown(receiver, monkeypatch):
    monkeypatch.setattr("receiver.core.inbox.calls.witness.SETTLE_TIMEOUT_S", 0)
    dsn = receiver.dsns.admin
    async with MySQLProxy(*dsn.hosts[0]) as proxy:
        armed = proxy.arm(DropCommitOk())
        with capture_logs() as lines, pytest.raises(CommitUnconfirmed):
            await apply(receiver.lane(dsn.with_host("127.0.0.1", proxy.port)), after_commit(int))
    assert (armed.fired, len(reasons(lines, "on_commit callbacks not run"))) == (True, 1)


async def test_a_callback_may_write_through_another_connection(receiver, lane):
    def write():
        with engine_of(receiver.dsns.admin).begin() as connection:
            connection.execute(add("afterwards"))

    await apply(lane, after_commit(write), mistakes=(mistakes := Mistakes()))
    assert (await notes(receiver), mistakes.count) == ({"afterwards"}, 0)


async def test_a_function_that_has_timed_out_hears_of_the_rollback_when_it_returns(lane, monkeypatch):
    monkeypatch.setattr("receiver.core.inbox.calls.run.COMMIT_RESERVE_S", 23)  # leaves 77 s to the handler
    begun, go, heard = threading.Event(), threading.Event(), []

    def handler(tx, _):
        event.listen(tx.connection, "rollback", lambda _: heard.append("rollback"))
        begun.set()
        go.wait(DEADLINE_S)
        heard.append("returned")

    applying = asyncio.create_task(apply(lane, handler))
    await until(begun.is_set)
    await time_out(77)
    with pytest.raises(HandlerFailed, match="TimeoutError"):
        await applying
    go.set()
    await until(lambda: len(heard) == 2)
    assert heard == ["returned", "rollback"]


async def test_objects_are_detached_after_the_call(lane):
    kept = []

    def handler(tx, result, listens):
        if listens:
            event.listen(tx.session, "after_commit", lambda _: None)
        tx.session.add(note := Note(name=result.event_id))
        kept.append((tx.session, note))

    await apply(lane, lambda *arguments: handler(*arguments, listens=False), 1)
    await apply(lane, lambda *arguments: handler(*arguments, listens=True), 2)
    assert [sa.inspect(note).detached for _, note in kept] == [True, True]


async def test_a_change_after_the_last_flush_fails_the_event(lane):
    async def handler(tx, _):
        asyncio.get_running_loop().call_soon(tx.session.add, Note(name="late"))

    with pytest.raises(HandlerFailed, match="await every task"):
        await apply(lane, handler)


async def test_flushes_that_never_end_fail_the_event(lane):
    def handler(tx, _):
        names = map(str, range(1000))
        event.listen(tx.session, "after_flush_postexec", lambda session, _: session.add(Note(name=next(names))))
        tx.session.add(Note(name="first"))

    # SQLAlchemy counts the flushes itself if sessions have a listener for their end, which `once` gives them all.
    with pytest.raises(HandlerFailed, match=r"each flush|FlushError"):
        await apply(lane, handler)


async def test_a_kept_transaction_refuses_every_statement(receiver, lane):
    kept, mistakes = [], Mistakes()
    await apply(lane, lambda tx, _: kept.append(tx), mistakes=mistakes)
    for late in (kept[0].execute, kept[0].execute_later):
        with pytest.raises(ValueError, match="after its handler had returned"):
            await asyncio.to_thread(late, add("late"))
    assert (await notes(receiver), mistakes.count) == (set(), 2)


async def test_a_statement_that_waits_for_its_turn_is_not_sent_after_the_return(receiver, lane):
    tasks = []

    async def handler(tx, _):
        tasks.extend(asyncio.create_task(tx.execute(add(name))) for name in ("running", "waiting"))

    with pytest.raises(HandlerFailed):
        await apply(lane, handler)
    _, waiting = await asyncio.gather(*tasks, return_exceptions=True)
    assert "after its handler had returned" in str(waiting)
    assert await notes(receiver) == set()


async def test_a_caught_refusal_of_the_raw_connection_fails_the_event(lane):
    for method in ("commit", "rollback", "close", "invalidate"):

        def handler(tx, _, method=method):
            with suppress(ValueError):
                getattr(tx.connection.connection, method)()

        with pytest.raises(HandlerFailed, match="NotAllowed"):
            await apply(lane, handler)


async def test_an_integration_hears_of_the_start_and_the_end_of_a_call(lane, monkeypatch):
    """The app for Django uses these hooks, and keeps the call's thread for its async methods."""
    heard, used = [], []

    async def before(call, _waiting):
        heard.append("before")
        call.end_callbacks.append(lambda: heard.append("end"))
        used.append(await asyncio.wrap_future(call.thread.submit(threading.current_thread)))

    monkeypatch.setattr("receiver.core.handler.call.BEFORE_CALL_HOOKS", {before})
    await apply(lane, lambda *_: heard.append("call"))
    assert heard == ["before", "call", "end"]
    await until(lambda: not used[0].is_alive())


async def test_a_plain_function_is_flushed_in_its_own_thread(lane):
    used = []

    def handler(tx, _):
        used.append(threading.current_thread())
        event.listen(tx.session, "before_flush", lambda *_: used.append(threading.current_thread()))
        tx.session.add(Note(name="flushed"))

    await apply(lane, handler)
    called_in, flushed_in = used
    assert flushed_in is called_in


async def test_the_commit_sends_what_is_still_queued_and_frees_the_queue(receiver, lane):
    handler = Handler(lambda tx, _: tx.execute_later(add("queued")))

    async def work(transaction):
        await handler.invoke(transaction, [event_of(1)], [])
        return weakref.ref(await handler.statements_of(transaction))

    statements = await lane.run(work, budget_s=BUDGET_S)
    assert await notes(receiver) == {"queued"}
    gc.collect()
    assert statements() is None


async def test_a_listener_sees_the_thread_local_values_of_its_function(lane):
    local, seen = threading.local(), []

    def handler(tx, _):
        local.tenant = "acme"
        event.listen(tx.session, "after_commit", lambda _: seen.append(vars(local).copy()))

    await apply(lane, handler)
    assert seen == [{"tenant": "acme"}]
