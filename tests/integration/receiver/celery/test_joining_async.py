"""`joining` with async sessions, with listeners, and with many senders at once."""
# ruff: noqa: F811 - the fixtures are imported

import asyncio
import gc
from asyncio import to_thread
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from contextvars import copy_context
from threading import Barrier

import httpx
import pytest
from celery import Celery, chord, group
from fastapi import Depends, FastAPI
from kombu.exceptions import LimitExceeded
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import DBAPIError, IntegrityError, InvalidRequestError, PendingRollbackError
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from receiver.celery import joining
from receiver.outbox.dsn_connections import DSNConnections
from tests.support.processes.waiting import DEADLINE_S, eventually
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.manual_examples import engine_of

ONE_CONNECTION = {"pool_size": 1, "max_overflow": 0}


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "joined_orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@asynccontextmanager
async def async_engine_of(shop, **options):
    engine = create_async_engine(engine_of(shop.run_dsn).url.set(drivername="mysql+aiomysql"), **options)
    try:
        yield engine
    finally:
        await engine.dispose()


@pytest.fixture
async def engine(shop):
    await shop.sql("CREATE TABLE joined_orders (id INT PRIMARY KEY)")
    async with async_engine_of(shop, **ONE_CONNECTION) as engine:
        yield engine


async def ran(site):
    await site.run()
    return sorted(site.calls)


async def orders(shop):
    return [row["id"] for row in await shop.sql("SELECT id FROM joined_orders ORDER BY id")]


def logged(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "receiver.celery"]


def send_on(session, name, site):
    event.listen(session, name, lambda *_: site.echo.delay(name), once=True)


async def test_tasks_commit_and_roll_back_with_an_async_session_and_its_savepoints(site, engine, caplog):
    send = site.echo.delay
    async with AsyncSession(binds={Order: engine}) as session:
        with joining(session):
            send("rolled back")
            await session.rollback()
            send("a")
            with suppress(KeyError):
                async with session.begin_nested():
                    async with session.begin_nested():
                        send("released, and then rolled back")
                    raise KeyError
            async with session.begin_nested():
                await to_thread(send, "b")
            await session.commit()
        async with session.begin():
            with joining(session):
                send("c")
                await session.begin_nested()
                send("d")
    assert (await ran(site), logged(caplog)) == (["a", "b", "c", "d"], [])


async def test_more_senders_than_producers_commit_in_run_sync(site, engine):
    def send(session, number):
        with joining(session):
            group(site.echo.si(number)).delay()

    async def request(number):
        async with AsyncSession(engine) as session, session.begin():
            await session.run_sync(send, number)

    await asyncio.gather(*map(request, range(25)))
    assert await ran(site) == list(range(25))


async def post_with(dependency, view):
    api, session = FastAPI(), Depends(dependency)
    api.post("/")(lambda session=session: view(session))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(api), base_url="http://shop") as client:
        return (await client.post("/")).status_code


@pytest.mark.parametrize("form", ["direct", "helper"])
async def test_a_block_around_the_yield_of_a_plain_dependency_is_refused_before_the_view(site, shop, form):
    def direct():
        with Session(engine_of(shop.run_dsn)) as session, joining(session), session.begin():
            try:
                yield session
            finally:
                session.flush()

    def helper():
        with contextmanager(direct)() as session:
            yield session

    with pytest.raises(TypeError, match="async def"):
        await post_with({"direct": direct, "helper": helper}[form], lambda _: site.echo.delay(1).id)
    assert await ran(site) == []


async def test_a_plain_dependency_and_a_plain_view_can_have_blocks_of_their_own(site, shop, caplog):
    @contextmanager
    def unit_of_work(session):
        with session.begin(), joining(session):
            yield

    def database():
        with Session(engine_of(shop.run_dsn)) as session:
            with session.begin(), joining(session):
                site.echo.delay(1)
            with unit_of_work(session):
                site.echo.delay(2)
            yield session

    def view(session):
        with unit_of_work(session):
            site.echo.delay(3)

    assert (await post_with(database, view), await ran(site), logged(caplog)) == (200, [1, 2, 3], [])


@pytest.mark.long
async def test_a_plain_dependency_that_hides_its_block_in_an_exit_stack_logs_an_error(site, shop, caplog):
    def database():
        with Session(engine_of(shop.run_dsn)) as session, ExitStack() as stack:
            stack.enter_context(joining(session))
            yield session

    assert await post_with(database, lambda _: site.echo.delay(1).id) == 200
    assert ["`async def` dependency" in message for message in logged(caplog)] == [True]


@pytest.mark.parametrize("moment", ["during the commit", "after the commit"])
@pytest.mark.parametrize("recovers", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_closing_sends_or_raises_for_a_task_whose_error_nobody_could_catch(
    site, shop, engine, caplog, moment, recovers
):
    await shop.sql("CREATE TRIGGER refuse BEFORE INSERT ON receiver_outbox FOR EACH ROW SIGNAL SQLSTATE '45000'")
    session, loop = AsyncSession(engine), asyncio.get_running_loop()
    try:
        with joining(session):
            session.add(Order(id=1))
            if moment == "during the commit":
                event.listen(engine.sync_engine, "commit", lambda _: loop.call_soon(site.echo.delay, 1), once=True)
            await session.commit()
            if moment == "after the commit":
                site.echo.delay(1)
        await eventually(lambda: to_thread(logged, caplog))
        if not recovers:
            with pytest.raises(DBAPIError):
                await session.close()
    finally:
        await shop.sql("DROP TRIGGER refuse")
    await session.close()
    assert (await orders(shop), await ran(site)) == ([1], [1] if recovers else [])


@pytest.mark.parametrize("kind", ["blocking", pytest.param("async", marks=pytest.mark.long)])
async def test_listeners_send_without_a_second_connection(site, shop, engine, caplog, kind):
    def story(session):
        for name in ("before_commit", "after_flush", "after_commit"):
            send_on(session, name, site)
        session.add(Order(id=1))
        session.commit()

        with session.begin_nested():
            send_on(session, "after_commit", site)  # of the savepoint, so the rollback below drops it
        send_on(session, "after_rollback", site)
        session.add(Order(id=1))
        with pytest.raises(IntegrityError):
            session.flush()
        with suppress(PendingRollbackError):
            site.echo.delay("after a failed flush")
        session.rollback()

    if kind == "async":
        async with AsyncSession(engine) as session:
            with joining(session):
                await session.run_sync(story)
    else:
        blocking = create_engine(engine_of(shop.run_dsn).url, **ONE_CONNECTION)
        with Session(blocking) as session, joining(session):
            await to_thread(story, session)
        blocking.dispose()
    assert await ran(site) == ["after_commit", "after_flush", "after_rollback", "before_commit"]


@pytest.mark.long
async def test_flows_large_messages_and_revocations_use_no_blocking_connection(site, engine, monkeypatch):
    length = site.task(lambda value: len(value))  # noqa: PLW0108 - Celery needs a function of Python
    with monkeypatch.context() as patch:
        patch.setattr(DSNConnections, "_borrow", lambda *_: pytest.fail("blocks the loop"))
        async with AsyncSession(engine) as session:
            with joining(session):
                for end in (session.rollback, session.commit):
                    chord([length.s("x" * 600_000), length.s(["a"]) | site.task(lambda n: -n).s()])(site.echo.s())
                    site.echo.delay("revoked").revoke()
                    await end()
    assert await ran(site) == [[600_000, -1]]


@pytest.mark.long
async def test_a_failed_insert_fails_each_commit_until_a_rollback(site, shop, engine):
    await shop.sql("CREATE TRIGGER refuse BEFORE INSERT ON receiver_outbox FOR EACH ROW SIGNAL SQLSTATE '45000'")
    async with AsyncSession(engine) as session:
        with joining(session):
            session.add(Order(id=1))
            site.echo.delay(1)
            for error in (DBAPIError, PendingRollbackError):
                with pytest.raises(error):
                    await session.commit()
            await session.rollback()
            await shop.sql("DROP TRIGGER refuse")
            site.echo.delay(2)
            await session.commit()
    assert (await orders(shop), await ran(site)) == ([], [2])


@pytest.mark.long
async def test_a_caught_deadlock_drops_the_tasks_with_the_rows(site, shop, engine):
    await shop.sql("INSERT INTO joined_orders VALUES (1), (2)")
    lock, both = text("SELECT id FROM joined_orders WHERE id = :id FOR UPDATE"), asyncio.Barrier(2)

    async def request(first, second):
        async with async_engine_of(shop) as own, AsyncSession(own) as session, session.begin():
            with joining(session), suppress(DBAPIError):
                session.add(Order(id=10 + first))
                site.echo.delay(10 + first)
                await session.flush()
                await session.execute(lock, {"id": first})
                await both.wait()
                await session.execute(lock, {"id": second})

    await asyncio.gather(request(1, 2), request(2, 1))
    _, _, survivor = await orders(shop)
    assert await ran(site) == [survivor]


@pytest.mark.long
async def test_a_background_task_loses_nothing_during_the_commit_or_after_the_block(site, engine, caplog):
    loop, has_ended = asyncio.get_running_loop(), asyncio.Event()

    async def background():
        await has_ended.wait()
        await to_thread(site.echo.delay, "later")

    async with AsyncSession(engine) as session:
        with joining(session):
            later = asyncio.create_task(background())
            session.add(Order(id=1))
            for name in ("commit", "checkout"):  # the second checkout is for the tasks that came too late
                event.listen(
                    engine.sync_engine, name, lambda *_: names and loop.call_soon(site.echo.delay, names.pop())
                )
            names = ["a", "b", "c", "d"]
            await session.commit()
    has_ended.set()
    await later
    assert (await ran(site), logged(caplog)) == (["a", "b", "c", "d", "later"], [])


@pytest.mark.long
async def test_a_commit_that_is_cancelled_in_the_pool_sends_nothing(site, engine, caplog):
    has_sent = asyncio.Event()

    async def request():
        async with AsyncSession(engine) as session:
            with joining(session):
                site.echo.delay(1)
                has_sent.set()
                await session.commit()

    async with engine.connect():
        running = asyncio.create_task(request())
        await has_sent.wait()
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
    assert (await ran(site), logged(caplog)) == ([], [])


@pytest.mark.long
async def test_the_thread_of_a_cancelled_view_stays_in_its_session(site, shop, caplog):
    session = Session(engine_of(shop.run_dsn))
    with suppress(asyncio.CancelledError), joining(session):
        of_view = copy_context()
        raise asyncio.CancelledError
    await to_thread(of_view.run, site.echo.delay, 1)
    await to_thread(session.close)
    assert (await ran(site), len(logged(caplog))) == ([], 1)


@pytest.mark.long
async def test_senders_without_a_transaction_share_ten_connections(site, monkeypatch):
    inside, counts, ten = [], [], Barrier(10, timeout=DEADLINE_S)
    borrow = DSNConnections._borrow

    def counting(*arguments):
        inside.append(None)
        counts.append(len(inside))
        ten.wait()
        borrow(*arguments)
        inside.pop()

    monkeypatch.setattr(DSNConnections, "_borrow", counting)
    with ThreadPoolExecutor(40) as threads:
        await to_thread(list, threads.map(site.echo.delay, range(40)))
    assert max(counts) == 10


@pytest.mark.long
async def test_a_task_that_is_dropped_with_other_changes_is_named(site, engine, caplog):
    for commits, raises, warnings in ((False, False, 1), (False, True, 0), (True, False, 1), (True, True, 1)):
        caplog.clear()
        async with AsyncSession(engine) as session:
            with suppress(KeyError), joining(session):
                if commits:
                    await session.commit()
                site.echo.delay(1)
                session.add(Order(id=1))
                if raises:
                    raise KeyError
        assert [site.echo.name in message for message in logged(caplog)] == [True] * warnings
    caplog.clear()
    with joining(AsyncSession(engine)):
        site.echo.delay(1)
    gc.collect()
    with joining(AsyncSession(engine, autobegin=False)), pytest.raises(InvalidRequestError, match="Autobegin"):
        site.echo.delay(1)
    assert (await ran(site), len(logged(caplog))) == ([], 1)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["rollback_only", "create_savepoint"])
async def test_the_owner_of_an_outer_connection_has_the_last_word(site, engine, mode):
    async with engine.connect() as connection:
        for end in (connection.rollback, connection.commit):
            await connection.begin()
            async with AsyncSession(connection, join_transaction_mode=mode) as session:
                with joining(session):
                    send_on(session.sync_session, "after_commit", site)
                    site.echo.delay(end.__name__)
                    await session.commit()
            await end()
    assert await ran(site) == ["after_commit", "commit"]


@pytest.mark.long
async def test_a_decorated_async_function_joins_the_session_of_its_scope(site, engine):
    scoped = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)

    @joining(scoped)
    async def request(number, end):
        site.echo.delay(number)
        await to_thread(site.echo.delay, -number)
        await end()
        await scoped.remove()

    await asyncio.gather(request(1, scoped.commit), request(2, scoped.rollback))
    assert await ran(site) == [-1, 1]


@pytest.mark.long
async def test_only_the_pools_of_our_transport_grow(site):
    def exhaust(pool):
        with ExitStack() as held:
            for _ in range(50):
                held.callback(pool.acquire(block=False).release)
            site.app.control.revoke("a")

    await to_thread(exhaust, site.app.producer_pool)
    with Celery(broker="memory://other", set_as_current=False) as other, pytest.raises(LimitExceeded):
        exhaust(other.pool)
