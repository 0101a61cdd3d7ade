"""Tasks in `joining` that no `commit()` follows: they are sent, unless something speaks for a rollback."""

import asyncio
from asyncio import to_thread
from contextlib import suppress

import httpx
import pytest
from fastapi import Depends, FastAPI, HTTPException
from flask import Flask, abort
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import create_engine, event, select, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from receiver.celery import joining
from receiver.testing import submitted
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import jobs
from tests.support.receiver.fixtures.manual_examples import engine_of

ONE_CONNECTION = {"pool_size": 1, "max_overflow": 0, "pool_timeout": 5}


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "leftover_orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int] = mapped_column(default=0)


@pytest.fixture
async def engine(shop):
    await shop.sql("CREATE TABLE leftover_orders (id INT PRIMARY KEY, cents INT)")
    engine = create_engine(engine_of(shop.run_dsn).url, **ONE_CONNECTION)
    yield engine
    engine.dispose()


@pytest.fixture
async def async_engine(engine):
    made = create_async_engine(engine.url.set(drivername="mysql+aiomysql"), **ONE_CONNECTION)
    yield made
    await made.dispose()


async def stored(shop):
    """Return the cents of the committed orders, and the number of committed tasks."""
    orders = await shop.sql("SELECT cents FROM leftover_orders ORDER BY id")
    return [order["cents"] for order in orders], len(await submitted(dsn=shop.dsn))


def send():
    jobs.add.delay(1, 1)


def commits_first(session):
    session.add(order := Order(id=1))
    session.commit()
    jobs.add.delay(order.id, 1)  # this reads the order again
    return order


def only_sends(session):
    session.scalars(select(Order)).all()
    send()


def rolls_back(session):
    commits_first(session)
    session.rollback()


def raises(session):
    commits_first(session)
    raise KeyError


def leaves_a_change(session):
    commits_first(session).cents = 5


def leaves_a_flush(session):
    session.add(Order(id=1))
    send()
    session.flush()


def leaves_a_statement(session):
    commits_first(session)
    session.execute(text("WITH few AS (SELECT 1) UPDATE leftover_orders SET cents = 5"))


VIEWS = [
    pytest.param(commits_first, ([0], 1)),
    pytest.param(raises, ([0], 0)),
    pytest.param(leaves_a_change, ([0], 0)),
    pytest.param(only_sends, ([], 1), marks=pytest.mark.long),
    pytest.param(rolls_back, ([0], 0), marks=pytest.mark.long),
    pytest.param(leaves_a_flush, ([], 0), marks=pytest.mark.long),
    pytest.param(leaves_a_statement, ([0], 0), marks=pytest.mark.long),
]


def post_to_flask(engine, make_view):
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = engine.url
    db = SQLAlchemy(app, engine_options=ONE_CONNECTION)
    app.post("/")(make_view(db.session))
    status = app.test_client().post("/").status_code
    with app.app_context():
        db.engine.dispose()
    return status


async def post_to_fastapi(database, view):
    api, dependency = FastAPI(), Depends(database, scope="function")

    @api.post("/")
    async def place(session=dependency):
        try:
            await (session.run_sync(view) if isinstance(session, AsyncSession) else to_thread(view, session))
        except KeyError:
            raise HTTPException(409) from None

    async with httpx.AsyncClient(transport=httpx.ASGITransport(api), base_url="http://shop") as client:
        return (await client.post("/")).status_code


@pytest.mark.parametrize(("view", "expected"), VIEWS)
async def test_a_view_of_flask(shop, engine, view, expected):
    def make_view(session):
        @joining(session)
        def place():
            view(session)
            return {}

        return place

    status = await to_thread(post_to_flask, engine, make_view)
    assert (status, await stored(shop)) == (500 if view is raises else 200, expected)


@pytest.mark.parametrize(("view", "expected"), VIEWS)
async def test_an_async_dependency_of_fastapi(shop, async_engine, view, expected):
    async def database():
        async with AsyncSession(async_engine) as session:
            with joining(session):
                yield session

    status = await post_to_fastapi(database, view)
    assert (status, await stored(shop)) == (409 if view is raises else 200, expected)


@pytest.mark.long
@pytest.mark.parametrize(("view", "expected"), VIEWS)
async def test_a_blocking_session_of_fastapi_that_closes_inside_the_block(shop, engine, view, expected):
    async def joined():
        with joining(session := Session(engine)):
            yield session

    dependency = Depends(joined, scope="function")

    def database(session=dependency):
        with session:
            yield session

    status = await post_to_fastapi(database, view)
    assert (status, await stored(shop)) == (409 if view is raises else 200, expected)


@pytest.mark.long
@pytest.mark.parametrize(("fail", "status"), [(lambda: abort(409), 409), (lambda: 1 / 0, 500), (dict, 200)])
async def test_flask_closes_the_session_of_a_failed_request_without_its_exception(shop, engine, fail, status):
    def make_view(session):
        def place():
            with joining(session):
                send()
            return fail()

        return place

    assert await to_thread(post_to_flask, engine, make_view) == status
    assert await stored(shop) == ([], int(status == 200))


async def test_a_session_that_is_never_closed_sends_and_stays_as_it_was(shop, engine):
    session, commits = Session(engine), []
    event.listen(session, "after_commit", commits.append)
    order = await to_thread(joining(session)(commits_first), session)
    assert await stored(shop) == ([0], 1)
    await to_thread(session.close)
    assert (order.cents, len(commits), await stored(shop)) == (0, 1, ([0], 1))


@pytest.mark.long
@pytest.mark.parametrize("reads", [False, True])
async def test_an_async_session_that_is_never_closed_sends(shop, engine, reads):
    roomy = create_async_engine(engine.url.set(drivername="mysql+aiomysql"))
    session = AsyncSession(roomy)

    async def view():
        await session.commit()
        send()
        if reads:
            await session.execute(select(Order))

    await joining(session)(view)()
    assert await stored(shop) == ([], 1)
    with joining(session):
        await view()
    await eventually(lambda: stored(shop), lambda found: found == ([], 2))
    await session.commit()
    await roomy.dispose()
    assert await shop.sql("SELECT COUNT(*) AS tasks FROM receiver_outbox") == [{"tasks": 2}]


@pytest.mark.long
async def test_an_exception_after_the_block_keeps_a_closing_session_from_sending(shop, engine, async_engine):
    def blocking():
        with suppress(KeyError), Session(engine) as session:
            joining(session)(send)()
            raise KeyError

    await to_thread(blocking)
    with suppress(KeyError):
        async with AsyncSession(async_engine) as session:
            joining(session)(send)()
            raise KeyError
    with suppress(KeyError):
        try:
            joining(session)(send)()
            raise KeyError
        finally:
            await session.close()
    assert await stored(shop) == ([], 0)


@pytest.mark.long
async def test_an_error_handler_can_send(shop, engine):
    def handle():
        try:
            raise KeyError
        except KeyError:
            with Session(engine) as session, joining(session):
                send()

    await to_thread(handle)
    assert await stored(shop) == ([], 1)


@pytest.mark.long
async def test_the_end_of_a_block_leaves_a_transaction_that_goes_on(shop, engine):
    def sends_before_its_rows(_session):
        send()

    def begins(session):
        session.commit()
        session.begin()
        send()

    def locks(session):
        session.commit()
        session.execute(select(Order).with_for_update())
        send()

    def streams(session):
        session.commit()
        send()
        return session.execute(select(Order).execution_options(stream_results=True))

    def request(view):
        with Session(engine) as session:
            if result := joining(session)(view)(session):
                result.all()
            session.rollback()

    for view in (sends_before_its_rows, begins, locks, streams):
        await to_thread(request, view)
        assert await stored(shop) == ([], 0), view.__name__


@pytest.mark.long
async def test_a_closing_session_commits_no_write_that_sqlalchemy_has_not_seen(shop, engine):
    def request():
        with Session(engine) as session, joining(session):
            session.connection().connection.cursor().execute("INSERT INTO leftover_orders VALUES (1, 5)")
            send()

    await to_thread(request)
    assert await stored(shop) == ([], 1)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["rollback_only", "create_savepoint"])
async def test_the_transaction_of_an_outer_connection_is_never_committed(shop, engine, async_engine, mode):
    def view(session):
        with joining(session):
            session.commit()
            send()

    def blocking():
        with engine.connect() as connection:
            connection.begin()
            with Session(connection, join_transaction_mode=mode) as session:
                view(session)

    await to_thread(blocking)
    async with async_engine.connect() as connection:
        await connection.begin()
        async with AsyncSession(connection, join_transaction_mode=mode) as session:
            with joining(session):
                await session.commit()
                send()
            await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == "receiver-joining"))
    assert await stored(shop) == ([], 0)


@pytest.mark.long
async def test_a_task_that_cannot_be_written_raises_and_frees_the_connection(shop, async_engine):
    await shop.sql("CREATE TRIGGER refuse BEFORE INSERT ON receiver_outbox FOR EACH ROW SIGNAL SQLSTATE '45000'")
    session = AsyncSession(async_engine)
    joining(session)(send)()
    try:
        with pytest.raises(DBAPIError):
            await session.close()
    finally:
        await shop.sql("DROP TRIGGER refuse")
    assert async_engine.pool.checkedout() == 0
