"""What a Python developer writes by habit leaves the right rows, fails its event, or is reported."""

import asyncio
import gc
import inspect
import os
import signal
import sys
import threading
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import Context, ContextVar
from datetime import UTC, datetime, timedelta, timezone

import anyio.to_thread
import pytest
import sqlalchemy as sa
from asgiref.sync import sync_to_async
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from orbit.mysql.dsn import DSN
from orbit.mysql.errors import StatementFailed
from receiver import Receiver, Router
from receiver.core.handler.mistakes import MistakeKind, Mistakes
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.page_login import AUTH
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import Note, add, apply, apply_together, event_of, notes
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    outcome,
    subscribe,
    until_deliveries,
)
from tests.support.receiver.handlers import shop_handler

pytestmark = [pytest.mark.usefixtures("lane"), pytest.mark.lowest]


def next_line():
    return f"{__file__}:{inspect.currentframe().f_back.f_lineno + 1}"


async def write(tx, name="written"):
    await tx.execute(add(name))


async def test_a_returned_coroutine_is_awaited(receiver, lane):
    async def inner(tx):
        return write(tx)

    async def routes(tx, _):
        return inner(tx)

    await apply(lane, routes)
    assert await notes(receiver) == {"written"}


async def test_a_coroutine_that_nobody_awaits_fails_its_event_whatever_the_filters_of_warnings(receiver, lane):
    async def save(session):
        session.add(Note(name="saved"))

    async def bare(tx, _):
        write(tx)

    async def assigned(tx, _):
        _unused = save(tx.session)
        await write(tx, "other")

    async def listed(tx, events):
        return [write(tx, name) for name in "ab"]

    def plain(tx, _):
        write(tx)

    def plain_listed(tx, _):
        return [write(tx)]

    async def generates(tx, _):
        return (write(tx, name) for name in "ab")

    for handler in (bare, assigned, listed, plain, plain_listed, generates):
        with warnings.catch_warnings(action="ignore"), pytest.raises(HandlerFailed, match="NotAllowed") as failed:
            await apply(lane, handler)
        assert failed.value.line.startswith(f"{__file__}:")
    assert (await receiver.inbox(), await notes(receiver)) == ([], set())


async def test_a_coroutine_that_is_kept_for_later_is_no_mistake(receiver, lane):
    pending, mistakes = [], Mistakes()

    async def notify():
        return "sent"

    async def handler(tx, _):
        coroutine = notify()
        pending.append(coroutine)
        await write(tx)

    await apply(lane, handler, mistakes=mistakes)
    assert (await pending.pop(), await notes(receiver), mistakes.count) == ("sent", {"written"}, 0)


async def test_a_forgotten_await_that_loses_nothing_stays_a_warning(receiver, lane):
    async def handler(tx, _):
        asyncio.sleep(0)
        await write(tx)

    with pytest.warns(RuntimeWarning, match="never awaited"):
        await apply(lane, handler)
    assert await notes(receiver) == {"written"}


async def test_a_write_after_the_return_is_reported(receiver, lane):
    go, kept, lines, mistakes = asyncio.Event(), [], [], Mistakes()

    async def later(tx):
        await go.wait()
        lines.append(next_line())
        tx.session.add(Note(name="added"))
        lines.append(next_line())
        await tx.execute(add("late"))

    async def handler(tx, _):
        kept.extend([Context().run(asyncio.create_task, later(tx)), write(tx)])

    await apply(lane, handler, mistakes=mistakes)
    go.set()
    with pytest.raises(NotAllowed):
        await kept[0]
    kept.clear()
    gc.collect()
    await until(lambda: mistakes.count == 3)
    lines.append(f"{__file__}:{write.__code__.co_firstlineno}")
    assert list(mistakes.take()) == [(MistakeKind.LATE_WRITE, line) for line in lines]
    assert await notes(receiver) == set()


@pytest.mark.parametrize("begin", ["session.begin_nested", "session.begin", "connection.begin_nested"])
async def test_a_savepoint_undoes_the_statements_of_every_object(receiver, lane, begin):
    async def handler(tx, _):
        owner, method = begin.split(".")
        with suppress(LookupError):
            async with getattr(getattr(tx, owner), method)():
                await tx.execute(add("execute"))
                await asyncio.gather(tx.connection.execute(add("connection")), tx.execute(add("task")))
                await tx.session.execute(add("session"))
                raise LookupError
        await write(tx)

    await apply(lane, handler)
    assert await notes(receiver) == {"written"}


async def test_a_savepoint_that_the_session_does_not_know_neither_keeps_nor_loses_its_objects(receiver, lane):
    async def added_inside(tx, _):
        with suppress(LookupError):
            async with tx.connection.begin_nested():
                tx.session.add(Note(name="must be undone"))
                raise LookupError

    async def flushed_inside(tx, _):
        tx.session.add(Note(name="must stay"))
        with suppress(LookupError):
            async with tx.connection.begin_nested():
                await tx.session.get(Note, "any")
                raise LookupError

    for handler in (added_inside, flushed_inside):
        with pytest.raises(HandlerFailed, match=r"session\.begin_nested"):
            await apply(lane, handler)
    assert await receiver.inbox() == []


async def test_a_savepoint_does_not_undo_the_write_of_a_task_beside_it(receiver, lane):
    begun, written = asyncio.Event(), asyncio.Event()

    async def optional(tx):
        with suppress(Exception):
            async with tx.session.begin_nested():
                begun.set()
                await written.wait()
                raise LookupError

    async def needed(tx):
        await begun.wait()
        await write(tx)
        written.set()

    async def both(tx, _):
        await asyncio.gather(optional(tx), needed(tx))

    with pytest.raises(HandlerFailed, match="another task"):
        await apply(lane, both)
    assert await receiver.inbox() == []


async def test_lists_of_every_kind_and_empty_ones(receiver, lane):
    await receiver.sql("CREATE TABLE counts (n INT DEFAULT 7)")

    async def handler(tx, _):
        for names in ({"a": 1}.keys(), {1: "a"}.values(), {"a"}, iter("a")):
            assert await tx.fetch("SELECT 'a' IN (:names)", {"names": names}) == [(1,)]
        assert await tx.fetch("SELECT 'a' IN (:none), 'a' NOT IN (:none)", {"none": []}) == [(0, 1)]
        assert await tx.execute("INSERT INTO counts VALUES (:n)", []) == 0
        assert await tx.execute(sa.table("counts", sa.column("n")).insert(), []) == 0
        assert await tx.execute("INSERT INTO counts VALUES (1)", ()) == 1

    await apply(lane, handler)
    assert await receiver.sql("SELECT n FROM counts") == [{"n": 1}]


@pytest.mark.parametrize("kind", ["async", "plain"])
async def test_no_state_passes_from_one_event_to_the_next(receiver, kind):
    user, local, owners = ContextVar("user", default=None), threading.local(), []
    look = "SELECT @user, @`the user`, IS_USED_LOCK(CONCAT(DATABASE(), CONNECTION_ID()))"
    leave = "DO @user := 1, @`the user` := GET_LOCK(CONCAT(DATABASE(), CONNECTION_ID()), 0)"

    async def on_loop(tx, event):
        assert (user.get(), await tx.fetch(look)) == (None, [(None, None, None)])
        user.set(event.task_id)
        owners.append(asyncio.current_task())
        await tx.execute(leave)

    def in_thread(tx, event):
        assert (user.get(), vars(local), tx.fetch(look)) == (None, {}, [(None, None, None)])
        local.token = user.set(event.task_id)
        owners.append(threading.current_thread())
        tx.execute(leave)

    outcomes = await apply_together(receiver, on_loop if kind == "async" else in_thread, map(event_of, range(24)))
    assert [one for one in outcomes if isinstance(one, Exception)] == []
    assert len(set(owners)) == len(owners) >= 24


@pytest.mark.parametrize("zone", ["+08:00", None])
async def test_a_time_with_a_zone_is_its_moment_in_a_timestamp_and_keeps_its_digits_in_a_datetime(receiver, zone):
    await receiver.sql("CREATE TABLE times (id INT, moment DATETIME(6), stamp TIMESTAMP(6) NULL)")
    times = sa.table("times", sa.column("id"), sa.column("moment", sa.DateTime), sa.column("stamp", sa.DateTime))
    at = datetime(2026, 1, 31, 8, 15, 30, tzinfo=UTC)

    async def handler(tx, event):
        values = {"at": event.occurred_at}
        await tx.execute("INSERT INTO times VALUES (:id, :at, :at)", [{"id": n, **values} for n in (1, 2)])
        await tx.execute("INSERT INTO times (stamp, id, moment) SELECT :at, 3, :at", values)
        await tx.execute("INSERT INTO times (id) VALUES (4)")
        await tx.execute(
            "UPDATE times t SET t.stamp = IF(moment IS NULL, :at, stamp), moment = IF(stamp IS NULL, NULL, :at)"
            " WHERE id = 4",
            values,
        )
        elsewhere = event.occurred_at.astimezone(timezone(timedelta(hours=-5)))
        await tx.execute(times.insert().values(id=5, moment=event.occurred_at, stamp=elsewhere))
        assert await tx.fetch("SELECT COUNT(*) FROM times WHERE stamp = :at AND moment = :at", values) == [(5,)]

    dsn = receiver.dsns.admin.render() + ("" if zone is None else f"?time_zone={zone}")
    await apply(receiver.lane(DSN.parse(dsn)), handler)
    rows = await receiver.sql("SELECT moment, UNIX_TIMESTAMP(stamp) AS stamp FROM times")
    assert rows == [{"moment": at.replace(tzinfo=None), "stamp": at.timestamp()}] * 5


@pytest.fixture
async def own(receiver):
    """Handlers that write through the application's own sessions, and the lines at which they do."""
    engine, lines = engine_of(receiver.dsns.admin), {}
    async_engine = create_async_engine(engine.url.set(drivername="mysql+aiomysql"))

    def plain(_, event):
        with sessionmaker(engine)() as session:
            session.add(Note(name=event.event_id))
            lines[plain] = next_line()
            session.commit()

    async def asynchronous(_, event):
        lines[asynchronous] = next_line()
        async with async_sessionmaker(async_engine).begin() as session:
            session.add(Note(name=event.event_id))

    def insert(handler, event):
        with engine.begin() as connection:
            lines[handler] = next_line()
            connection.execute(add(event.event_id))

    async def threaded(_, event):
        await asyncio.to_thread(insert, threaded, event)

    async def in_executor(_, event):
        await asyncio.get_running_loop().run_in_executor(None, insert, in_executor, event)

    def in_pool(_, event):
        with ThreadPoolExecutor() as pool:
            pool.submit(insert, in_pool, event=event)  # nobody asks for its exception

    def in_pool_of_thread(_, event):
        class Own(threading.Thread):
            def run(self):
                with ThreadPoolExecutor() as pool:
                    pool.submit(insert, in_pool_of_thread, event)

        (thread := Own()).start()
        thread.join()

    def in_thread(_, event):
        def quietly():
            with suppress(NotAllowed, StatementFailed):  # the second ends a call that is repeated to run alone
                insert(in_thread, event)

        (thread := threading.Thread(target=quietly)).start()
        thread.join()

    yield (plain, asynchronous, threaded, in_executor, in_pool, in_pool_of_thread, in_thread), lines
    await async_engine.dispose()


@pytest.mark.parametrize("in_router", [False, True])
async def test_a_write_through_another_connection_is_refused_before_it_is_sent(receiver, lane, own, in_router):
    handlers, lines = own
    for handler in handlers:
        with pytest.raises(HandlerFailed, match=r"another connection.*transaction\.join") as failed:
            await apply(lane, routed(handler) if in_router else handler)
        assert failed.value.line == lines[handler]
    assert (await receiver.inbox(), await notes(receiver)) == ([], set())


@pytest.mark.long
@pytest.mark.parametrize("in_router", [False, True])
async def test_that_write_can_be_accepted(receiver, lane, own, in_router):
    handlers, _ = own
    mistakes = Mistakes(accept_outside_writes=True)
    for number, handler in enumerate(handlers):
        await apply(lane, routed(handler) if in_router else handler, number, mistakes=mistakes)
    assert (len(await notes(receiver)), mistakes.count) == (len(handlers), 0)


@pytest.fixture
def insert(receiver):
    """A write through the application's own engine."""
    engine = engine_of(receiver.dsns.admin)

    def insert(name):
        with engine.begin() as connection:
            connection.execute(add(name))

    return insert


def routed(function):
    (router := Router()).on("*")(function)
    return router


@pytest.mark.parametrize("pool", ["loop", "anyio", "asgiref"])
async def test_a_pool_thread_that_a_handler_has_started_serves_the_application(receiver, lane, insert, pool):
    loop, executor, mistakes = asyncio.get_running_loop(), ThreadPoolExecutor(1), Mistakes()
    started, written, threads = asyncio.Event(), asyncio.Event(), []
    loop.set_default_executor(executor)
    run = {
        "loop": lambda function: loop.run_in_executor(None, function),
        "anyio": anyio.to_thread.run_sync,
        "asgiref": lambda function: sync_to_async(function, thread_sensitive=False, executor=executor)(),
    }[pool]

    async def handler(*_):
        before = threading.enumerate()
        threads.append(await run(threading.current_thread))
        assert threads[0] not in before
        started.set()
        await written.wait()

    async def serve(name):
        await run(lambda: (insert(name), threads.append(threading.current_thread())))

    async with asyncio.TaskGroup() as group:
        group.create_task(apply(lane, routed(handler), mistakes=mistakes))
        await started.wait()
        await serve("during")
        written.set()
    await serve("after")
    assert (await notes(receiver), mistakes.count, len(set(threads))) == ({"during", "after"}, 0, 1)


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("kind", ["thread", "pool"])
async def test_work_that_outlives_its_call_is_reported_and_not_refused(receiver, lane, insert, kind, fails):
    go, pool, mistakes = threading.Event(), ThreadPoolExecutor(1), Mistakes()

    def later():
        go.wait()
        insert("late")

    def handler(*_):
        threading.Thread(target=later).start() if kind == "thread" else pool.submit(later)
        if fails:
            raise LookupError

    try:
        with pytest.raises(HandlerFailed, match="LookupError") if fails else nullcontext():
            await apply(lane, routed(handler), mistakes=mistakes)
    finally:
        go.set()
    await until(lambda: mistakes.count == 1)
    await asyncio.to_thread(pool.shutdown)
    assert ([one.kind for one in mistakes.take()], await notes(receiver)) == ([MistakeKind.OUTSIDE_WRITE], {"late"})


async def test_a_thread_gets_no_variable_of_the_handler_and_needs_no_garbage_collector(lane):
    user, seen, threads = ContextVar("user", default=None), [], weakref.WeakSet()

    def handler(*_):
        user.set("handler")
        with ThreadPoolExecutor() as pool:
            seen.append(pool.submit(user.get).result())
        (thread := threading.Thread(target=lambda: seen.append(user.get()))).start()
        thread.join()
        threads.update([thread, threading.current_thread()])

    gc.disable()
    try:
        await apply(lane, handler)
        await until(lambda: not threads)
    finally:
        gc.enable()
    assert seen == [None, None]


async def test_reads_and_other_databases_are_no_mistake(receiver, lane, other_dsns):
    ours, other, router = engine_of(receiver.dsns.admin), engine_of(other_dsns.admin), Router()
    table = "notes"

    @router.on("*")
    def handler(*_):
        with ours.connect() as connection:
            connection.exec_driver_sql("/* INSERT */ WITH one AS (SELECT 1) SELECT * FROM notes FOR UPDATE")
        with other.begin() as connection:
            Note.__table__.create(connection, checkfirst=True)
            connection.exec_driver_sql(f"INSERT INTO {table} VALUES (UUID())")

    assert (await apply(lane, router, 1)).applied
    table = f"`{receiver.dsns.admin.database}`.notes"
    with pytest.raises(HandlerFailed, match="another connection"):
        await apply(lane, router, 2)


@pytest.mark.long
@pytest.mark.with_features
async def test_status_reports_the_write_beyond_the_process_until_it_is_dismissed(receiver, api, variables, ran):
    await receiver.sql(shop_handler.TABLE)
    variables["RECEIVER_HANDLER"] = f"{shop_handler.__name__}:on_own_connection"
    await cancelled_task(api)
    async with ReceiverProcess("consume", "--page", "127.0.0.1:0", variables=variables) as process:
        ((logged,), (page,)) = [await process.logged(message(one)) for one in ("handler mistake", "page")]
        await eventually(lambda: receiver.sql("SELECT 1 FROM receiver_state WHERE name LIKE 'mistake%%'"), bool)
        assert logged["reason"] in (await api.http.get(page["url"], auth=AUTH)).text
        process.send(signal.SIGTERM)
        await process.ended()
    assert f"{shop_handler.__file__}:" in logged["reason"]
    (accepted,) = await ran("status", variables=variables | {"RECEIVER_ACCEPT_OUTSIDE_WRITES": "1"})
    before, dismissed, after = await ran("status", "dismiss", "status", variables=variables)
    assert (accepted.code, before.code, dismissed.out, after.code) == (0, 1, "dismissed=1\n", 0)
    assert logged["reason"] in before.said[0]


@pytest.mark.long
async def test_a_replay_under_a_second_name_asks_a_person(receiver, variables, api, ran):
    await receiver.sql(shop_handler.TABLE)
    variables = variables | {"RECEIVER_HANDLER": f"{shop_handler.__name__}:on_result"}
    async with Receiver(variables=variables):
        await cancelled_task(api)
        await eventually(lambda: receiver.sql("SELECT 1 FROM orders"))
    second = variables | {"RECEIVER_NAME": "typo", "ORBIT_SUBSCRIPTION_ID": await subscribe(api)}
    second["RECEIVER_ACCEPT_SAME_HANDLER"] = "1"
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, b"\n")
        words = (sys.executable, "-m", "receiver.cli", "replay", "--earlier")
        asked = await asyncio.create_subprocess_exec(*words, env=os.environ | second, stdin=terminal, stderr=terminal)
        assert await asyncio.wait_for(asked.wait(), 60) == 1
        assert b"[y/N]" in os.read(keyboard, 4096)
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert (await ran.one("replay", "--earlier", variables=second)).code == 1
    assert await receiver.sql("SELECT results FROM orders") == [{"results": 1}]


@pytest.mark.long
async def test_a_replay_with_another_function_needs_consent(variables, ran):
    own, other = (f"{shop_handler.__name__}:{name}" for name in ("on_result", "on_own_connection"))
    usual = variables | {"RECEIVER_HANDLER": own}
    async with Receiver(variables=usual):
        pass
    assert (await ran.one("replay", "--missing", variables=usual)).code == 0
    answers = await ran("replay --missing", "replay --missing --yes", variables=usual | {"RECEIVER_HANDLER": other})
    assert [answer.code for answer in answers] == [1, 0]


@pytest.mark.long
async def test_an_instance_without_the_handler_stores_nothing_once_one_with_it_has_started(
    receiver, api, variables, platform_dsn
):
    await receiver.sql(shop_handler.TABLE)
    with_handler = variables | {"RECEIVER_HANDLER": f"{shop_handler.__name__}:on_result"}
    async with ReceiverProcess("consume", variables=variables) as old:
        await cancelled_task(api)
        await old.logged(outcome("applied"))
        async with ReceiverProcess("consume", variables=with_handler) as new:
            await new.logged(message("consuming"))
            new.send(signal.SIGTERM)
            await new.ended()
        tasks = {await cancelled_task(api) for _ in range(5)}
        for text in ("database unavailable", "database still unavailable"):
            assert "RECEIVER_HANDLER" in (await old.logged(message(text)))[0]["reason"]
        assert len(await receiver.inbox()) == 1
        async with ReceiverProcess("consume", variables=with_handler):
            rows = await until_deliveries(
                platform_dsn,
                variables["ORBIT_SUBSCRIPTION_ID"],
                lambda rows: {one["state"] for one in rows} == {"ACKED"},
            )
    assert {row["task_id"] for row in await receiver.sql("SELECT task_id FROM orders")} == tasks
    assert {row["attempts"] for row in rows} == {1}
