"""A plain function runs in a thread, on the same guarded transaction."""

import asyncio
import gc
import threading
from contextlib import suppress
from dataclasses import replace

import pytest
from sqlalchemy import Connection, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from orbit.mysql.dsn import SSLMode, SSLOptions
from receiver import Router, testing
from receiver.core.handler import threads
from receiver.core.handler.mistakes import Mistakes
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.inbox.outcome import HandlerFailed
from tests.compat.programs import shapes
from tests.support.processes.waiting import DEADLINE_S, eventually, until
from tests.support.receiver.fixtures.notes_table import BUDGET_S, Note, add, apply, apply_together, event_of, notes

pytestmark = [pytest.mark.usefixtures("lane"), pytest.mark.lowest]


async def test_it_has_sqlalchemy_without_await(receiver, lane):
    def handler(tx, _):
        assert isinstance(tx.connection, Connection)
        assert isinstance(tx.session, Session)
        assert tx.execute("INSERT INTO notes VALUES (:name)", [{"name": "a"}, {"name": "b"}]) == 2
        assert tx.fetch("SELECT name FROM notes WHERE name IN (:names)", {"names": ["b"]}) == [("b",)]
        with suppress(IntegrityError), tx.session.begin_nested():
            tx.execute(add("undone"))
            tx.connection.execute(add("a"))
        tx.session.delete(tx.session.scalars(select(Note).filter_by(name="b")).one())
        tx.session.add(Note(name="flushed"))

    await apply(lane, handler)
    assert await notes(receiver) == {"a", "flushed"}


async def test_the_guard_is_the_same(receiver, lane):
    for mistake in (
        lambda tx: tx.execute("COMMIT"),
        lambda tx: tx.session.commit(),
        lambda tx: tx.connection.rollback(),
        lambda tx: tx.connection.connection.cursor().execute("TRUNCATE notes"),
        lambda tx: tx.execute(add("first")),
        lambda tx: tx.session.add(Note(name="first")),
    ):

        def handler(tx, _, mistake=mistake):
            tx.execute(add("first"))
            with suppress(Exception):
                mistake(tx)

        with pytest.raises(HandlerFailed) as failed:
            await apply(lane, handler)
        assert failed.value.line.startswith(f"{__file__}:")
    assert (await receiver.inbox(), await notes(receiver)) == ([], set())


async def test_events_with_other_names_are_stored_while_it_blocks(receiver):
    await receiver.create_turn()
    go = threading.Event()

    def handler(tx, event):
        tx.lock(event.key)
        if event.key == "slow":
            assert go.wait(DEADLINE_S)
        tx.execute(add(event.key))

    queue = receiver.queue(handler, dsn=receiver.dsns.admin, budget_s=BUDGET_S)
    slow = asyncio.create_task(queue.apply(event_of(1, key="slow")))
    await until(lambda: queue.tally.groups)
    await queue.apply(event_of(2, key="fast"))
    assert await notes(receiver) == {"fast"}
    go.set()
    assert (await slow).applied


@pytest.mark.parametrize("tls", [SSLMode.DISABLED, pytest.param(SSLMode.REQUIRED, marks=pytest.mark.long)])
@pytest.mark.parametrize("where", ["in Python", "in MySQL"])
async def test_when_its_time_is_over_its_connection_is_taken(receiver, where, tls):
    lane = receiver.lane(replace(receiver.dsns.admin, ssl=SSLOptions(mode=tls)))
    begun, go, refusals, mistakes = threading.Event(), threading.Event(), [], Mistakes()
    sleeping = "SELECT 1 FROM information_schema.processlist WHERE db = DATABASE() AND state = 'User sleep'"

    def handler(tx, _):
        tx.execute(add("early"))
        begun.set()
        with suppress(Exception):
            go.wait(DEADLINE_S) if where == "in Python" else tx.execute("DO SLEEP(60)")
        try:
            tx.connection.connection.cursor().execute("INSERT INTO notes VALUES ('late')")
        except NotAllowed as error:
            refusals.append(error)

    applying = asyncio.create_task(apply(lane, handler, mistakes=mistakes))
    await (until(begun.is_set) if where == "in Python" else eventually(lambda: receiver.sql(sleeping), bool))
    # The limit of the whole transaction has about the same length, but ends a moment later.
    limits = [one.handle for one in asyncio.get_running_loop().timers() if one.lasts(BUDGET_S)]
    (limit := min(limits, key=lambda one: one.when()))._run()
    limit.cancel()
    with pytest.raises(HandlerFailed, match="TimeoutError") as failed:
        await applying
    assert f"was at {__file__}:{handler.__code__.co_firstlineno + 4}" in str(failed.value)
    go.set()
    await until(lambda: refusals)
    await apply(lane, lambda tx, _: tx.execute(add("early")))  # the row is not locked
    assert (await notes(receiver), mistakes.count) == ({"early"}, 0)


async def test_a_thread_does_not_hang_if_its_statement_is_cancelled_before_it_begins(receiver, lane):
    loop, cancelled = asyncio.get_running_loop(), []

    def cancel_next_task(loop, coroutine, **options):
        """Act like `asyncio.run`, which cancels all tasks at its end."""
        loop.set_task_factory(None)
        task = asyncio.Task(coroutine, **options)
        cancelled.append(task.cancel())
        return task

    def handler(tx, _):
        tx.execute(add("first"))
        loop.call_soon_threadsafe(loop.set_task_factory, cancel_next_task)
        tx.execute(add("second"))

    with pytest.raises(HandlerFailed, match="CancelledError"):
        await apply(lane, handler)
    assert (cancelled, await receiver.inbox(), await notes(receiver)) == ([True], [], set())


async def test_threads_that_never_return_have_a_bound(lane, monkeypatch):
    def handler(*_):
        pass

    monkeypatch.setattr(threads, "_thread_slots", places := threading.BoundedSemaphore(1))
    await apply(lane, handler, 1)
    await until(lambda: places.acquire(blocking=False))
    with pytest.raises(HandlerFailed, match="never returned"):
        await apply(lane, handler, 2)


def blocks(tx, event):
    tx.execute(add(event.event_id))


def routed(function):
    (router := Router()).on("*")(function)
    return router


@pytest.mark.parametrize(
    "around",
    [
        lambda one: one,
        pytest.param(routed, marks=pytest.mark.long),
        pytest.param(lambda one: shapes.wrapped(routed(one)), marks=pytest.mark.long),
    ],
    ids=["alone", "routed", "wrapped"],
)
async def test_every_shape_of_function_writes_its_row_once(receiver, around):
    await receiver.sql(shapes.TABLE)
    for number, (shape, handler) in enumerate(shapes.SHAPES.items(), 1):
        events = [event_of(10 * number + one) for one in range(3)]
        outcomes = await apply_together(receiver, around(handler), events)
        assert [one for one in outcomes if isinstance(one, Exception)] == [], shape
        rows = await receiver.sql("SELECT event_id FROM shapes ORDER BY event_id")
        assert [row["event_id"] for row in rows[3 * number - 3 :]] == [one.event_id for one in events], shape


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_a_shape_that_cannot_run_its_async_code_is_refused_with_advice(receiver, lane):
    await receiver.sql(shapes.TABLE)
    for shape, handler in shapes.REFUSED.items():
        with pytest.raises(HandlerFailed) as failed:
            await apply(lane, handler)
        # That one only fails because `gather` cannot hash the rows.
        assert "`async def`" in str(failed.value) or shape == "gather of fetch", shape
    del failed
    gc.collect()  # the coroutines that they have left must not warn in another test
    assert (await receiver.inbox(), await receiver.sql("SELECT * FROM shapes")) == ([], [])


def unused_name(tx):
    names = iter("abc")
    name = next(names)
    while tx.fetch("SELECT 1 FROM notes WHERE name = :name", {"name": name}):
        name = next(names)
    return name


async def test_a_function_that_returns_a_value_is_called_once_and_gets_real_rows(receiver, lane):
    calls = []

    def handler(tx, event):
        calls.append(event)
        tx.execute(add(name := unused_name(tx)))
        return name

    for number in (1, 2):
        await apply(lane, handler, number)
    assert (await notes(receiver), len(calls)) == ({"a", "b"}, 2)


async def test_what_one_call_returns_does_not_decide_where_the_next_runs(receiver, lane):
    def handler(tx, event):
        if event.key == "returns":
            return tx.execute(add(event.event_id))
        if event.key == "awaits":
            return shapes.awaits(tx, event)
        shapes.blocks(tx, event)
        return None

    await receiver.sql(shapes.TABLE)
    queue = receiver.queue(handler, dsn=receiver.dsns.admin, budget_s=BUDGET_S)
    for number, key in enumerate(["returns", "blocks", "awaits", "blocks"], 1):
        await queue.apply(event_of(number, key=key))
    assert (len(await notes(receiver)), len(await receiver.sql("SELECT 1 FROM shapes"))) == (1, 3)


async def test_a_call_that_fails_for_another_reason_is_not_repeated(lane):
    calls = []

    def handler(tx, event):
        calls.append(event)
        return len(tx.execute(add("first")))

    with pytest.raises(HandlerFailed, match="TypeError"):
        await apply(lane, handler)
    assert len(calls) == 1


@pytest.mark.with_features
async def test_it_can_be_tested_without_a_loop(receiver):
    dsn, event = receiver.dsns.admin.render(), testing.make_event()
    assert await asyncio.to_thread(testing.apply_sync, blocks, event, dsn=dsn) == "applied"
    assert await notes(receiver) == {event.event_id}
    with pytest.raises(TypeError, match="dsn"):
        await testing.apply(blocks, event)
