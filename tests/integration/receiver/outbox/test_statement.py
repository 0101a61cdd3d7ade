"""`outbox.task` in the transactions of an application and of a handler."""

import asyncio
import gc
import inspect
import tracemalloc
from contextlib import suppress
from datetime import datetime, timedelta

import pytest
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.exc import IntegrityError, ProgrammingError, UnboundExecutionError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from orbit.sdk import InvalidRequest, OrbitClient
from receiver import outbox
from receiver.core.handler.call import Handler
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.outbox.request import Options
from receiver.testing import QUEUE_ID, apply, make_event, submitted, submitted_sync
from tests.support.receiver.fixtures.manual_examples import engine_of

pytestmark = pytest.mark.lowest

ODD = {"text": "it's \\ 100% :name 结果 🙂 \0", "big": 10**30}


@pytest.fixture
def engine(receiver):
    return engine_of(receiver.dsns.run)


async def keys(receiver):
    return sorted(one.key for one in await submitted(dsn=receiver.dsns.run.render()))


@pytest.mark.oceanbase
async def test_a_task_is_committed_and_rolled_back_with_any_session_or_connection(receiver, engine):
    other = create_async_engine(engine.url.set(drivername="mysql+aiomysql"), poolclass=NullPool)

    def blocking(end):
        for number, begin in enumerate((engine.connect, lambda: Session(engine))):
            with begin() as one:
                one.execute(outbox.task("charge", number, key=f"{end}-{number}"))
                getattr(one, end)()

    for end in ("commit", "rollback"):
        await asyncio.to_thread(blocking, end)
        for number, begin in enumerate((other.connect, lambda: AsyncSession(other)), 2):
            async with begin() as one:
                await one.execute(outbox.task("charge", number, key=f"{end}-{number}"))
                await getattr(one, end)()
    found = await submitted(dsn=receiver.dsns.run.render())
    assert {one.key: one.payload for one in found} == {f"commit-{number}": number for number in range(4)}


@pytest.mark.oceanbase
@pytest.mark.parametrize(
    ("charset", "mode"),
    [
        ("utf8mb4", "TRADITIONAL"),
        pytest.param("latin1", "", marks=pytest.mark.not_on_oceanbase),
        pytest.param("utf8mb3", "ANSI", marks=pytest.mark.not_on_oceanbase),
    ],
)
def test_one_key_has_one_content_whatever_the_session(receiver, engine, charset, mode):
    options = {"charset": charset, "sql_mode": mode}
    with create_engine(engine.url, poolclass=NullPool, connect_args=options).begin() as connection:
        connection.execute(outbox.task("charge", ODD, key="order-1"))
        connection.execute(outbox.task("charge", dict(reversed(ODD.items())), key="order-1", priority=0))
        connection.execute(outbox.task("charge", {}, key="ORDER-1"))
        for other in ({"payload": {}}, {"payload": ODD, "priority": 1}):
            with pytest.raises(IntegrityError, match="other content"):
                connection.execute(outbox.task("charge", key="order-1", **other))
    found = submitted_sync(dsn=receiver.dsns.run.render())
    assert {one.key: one.payload for one in found} == {"order-1": ODD, "ORDER-1": {}}


@pytest.mark.parametrize("options", [{"isolation_level": "AUTOCOMMIT"}, {"connect_args": {"autocommit": True}}])
async def test_a_connection_with_autocommit_is_refused_outside_of_a_transaction(receiver, engine, options):
    def blocking():
        with create_engine(engine.url, poolclass=NullPool, **options).begin() as connection:
            with pytest.raises(InvalidRequest, match="autocommit"):
                connection.execute(outbox.task("charge", {}, key="sync"))
            connection.execute(text("BEGIN"))
            connection.execute(outbox.task("charge", {}, key="begun"))

    await asyncio.to_thread(blocking)
    other = create_async_engine(engine.url.set(drivername="mysql+aiomysql"), poolclass=NullPool, **options)
    async with AsyncSession(other) as session:
        with pytest.raises(InvalidRequest, match="autocommit"):
            await session.execute(outbox.task("charge", {}, key="async"))
    assert await keys(receiver) == ["begun"]


def test_a_begin_counts_although_the_driver_does_not_know_of_it(receiver, engine, monkeypatch):
    """mysqlclient and mysql-connector have no `server_status`."""
    with create_engine(engine.url, poolclass=NullPool, isolation_level="AUTOCOMMIT").connect() as connection:
        for end in ("COMMIT", "ROLLBACK"):
            connection.execute(text("BEGIN"))
            monkeypatch.setattr(driver := connection.connection.driver_connection, "get_autocommit", lambda: True)
            driver.server_status = 0
            connection.execute(outbox.task("charge", {}, key=end))
            connection.execute(text(end))
    assert [one.key for one in submitted_sync(dsn=receiver.dsns.run.render())] == ["COMMIT"]


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


async def test_a_session_with_binds_writes_the_task_to_its_only_engine(receiver, engine):
    def blocking():
        with Session(binds={Base: engine, Order: engine}) as session, session.begin():
            session.execute(outbox.task("charge", {}, key="sync"))
            with pytest.raises(UnboundExecutionError):
                session.execute(text("SELECT 1"))

    await asyncio.to_thread(blocking)
    other = create_async_engine(engine.url.set(drivername="mysql+aiomysql"), poolclass=NullPool)
    for end in ("commit", "rollback"):
        async with AsyncSession(binds={Base: other}) as session:
            await session.execute(outbox.task("charge", {}, key=end))
            await getattr(session, end)()
    assert await keys(receiver) == ["commit", "sync"]


def test_a_session_with_several_engines_is_told_how_to_choose(receiver, engine):
    statement = outbox.task("charge", {}, key="order-1")
    with Session(binds={Base: create_engine("sqlite://"), Order: engine}) as session, session.begin():
        with pytest.raises(UnboundExecutionError, match="bind_arguments"):
            session.execute(statement)
        session.execute(statement, bind_arguments={"mapper": Order})
    assert [one.key for one in submitted_sync(dsn=receiver.dsns.run.render())] == ["order-1"]


def test_options_in_ordinary_forms_reach_the_row(receiver, engine):
    with engine.begin() as connection:
        connection.execute(outbox.task("charge", {}, key="order-1", idempotent="False", timeout_s=timedelta(minutes=1)))
    (found,) = submitted_sync(dsn=receiver.dsns.run.render())
    assert (found.task.recovery_safety, found.task.task_timeout_ms) == ("RECONCILE_ONLY", 60_000)


def test_a_huge_payload_is_refused_without_a_copy_of_its_objects():
    payload = [{"n": None}] * 300_000
    tracemalloc.start()
    try:
        with pytest.raises(InvalidRequest, match="payload: must not exceed"):
            outbox.task("charge", payload, key="order-1")
        assert tracemalloc.get_traced_memory()[1] < 3 * len(payload) * len('{"n":null},')
    finally:
        tracemalloc.stop()


@pytest.mark.oceanbase
def test_the_id_of_the_applications_last_row_stays(receiver):
    with engine_of(receiver.dsns.admin).begin() as connection:
        connection.execute(text("CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT = 17"))
        connection.execute(text("INSERT INTO orders VALUES ()"))
        for _ in range(2):
            connection.execute(outbox.task("charge", {}, key="order-17"))
            assert connection.scalar(text("SELECT LAST_INSERT_ID()")) == 17


def nested(depth):
    return [nested(depth - 1)] if depth else 0


@pytest.mark.parametrize(
    ("wrong", "named"),
    [
        ({"key": "order 1"}, "key"),
        ({"key": None}, "key"),
        ({"key": 17}, "key"),
        ({"handler": "shop charge"}, "handler"),
        ({"handler": print}, "handler"),
        ({"payload": object()}, "payload"),
        ({"payload": float("nan")}, "payload"),
        ({"payload": {"cents": 1, "order": object()}}, r"payload: object at \$\.order "),
        ({"payload": "x" * 510_000}, "payload"),
        ({"payload": "x" * 600_000}, "payload"),
        ({"payload": nested(29)}, "payload"),
        ({"priority": 10}, "priority"),
        ({"max_attempts": 0}, "max_attempts"),
        ({"timeout_s": 0.1}, "timeout"),
        ({"timeout_s": "60"}, "timeout_s"),
        ({"timeout_s": float("inf")}, "timeout_s"),
        ({"labels": {"shop": 1}}, "labels"),
        ({"labels": {"shop": print}}, "labels"),
        ({"not_before": datetime.fromisoformat("2030-01-01")}, "not_before"),
        ({"queue_id": "orders"}, "queue_id"),
    ],
)
def test_what_orbit_would_refuse_is_refused_at_once(wrong, named):
    with pytest.raises(InvalidRequest, match=named):
        outbox.task(**{"handler": "charge", "payload": {}, "key": "order-1"} | wrong)


def test_it_has_all_options_of_submit_that_belong_to_the_task():
    others = {"self", "handler", "payload", "key", "patience_s"}
    assert (
        Options.__annotations__.keys() - {"queue_id", "after", "after_any_end"}
        == inspect.signature(OrbitClient.submit).parameters.keys() - others
    )
    with pytest.raises(TypeError, match="delay"):
        outbox.task("charge", {}, key="order-1", delay=5)


def test_who_looks_for_submit_learns_both_ways():
    with pytest.raises(AttributeError, match=r"execute\(outbox\.task\(.*receiver\.django\.outbox\.submit"):
        outbox.submit("charge", {}, key="order-1")
    with pytest.raises(AttributeError, match=r"has no attribute 'other'$"):
        outbox.other()


def test_a_statement_that_is_dropped_names_its_line():
    def forget():
        outbox.task("charge", {}, key="order-1")
        gc.collect()

    with pytest.warns(RuntimeWarning, match="never executed") as seen:
        forget()
    assert [one.filename for one in seen] == [__file__]


def test_without_the_table_the_error_says_what_to_do(receiver_dsns):
    with (
        engine_of(receiver_dsns.run).connect() as connection,
        pytest.raises(ProgrammingError, match="receiver migrate"),
    ):
        connection.execute(outbox.task("charge", {}, key="order-1"))


@pytest.mark.oceanbase
async def test_a_handlers_task_commits_with_its_event(receiver):
    async def chain(transaction, event):
        await transaction.execute(outbox.task("ship", {}, key=f"ship-{event.key}"))
        with suppress(KeyError):
            async with transaction.session.begin_nested():
                await transaction.session.execute(outbox.task("ship", {}, key="undone"))
                raise KeyError
        assert event.key != "fails"

    def plain(transaction, _):
        transaction.execute(outbox.task("ship", {}, key="plain"))

    async def forgets(_transaction, _event):
        outbox.task("ship", {}, key="forgotten")

    dsn = receiver.dsns.run.render()
    for handler in (chain, chain, plain):
        assert await apply(handler, make_event(key="1"), dsn=dsn) == "applied"
    with pytest.raises(AssertionError):
        await apply(chain, make_event(key="fails"), dsn=dsn)
    with pytest.raises(NotAllowed, match="never executed"):
        await apply(forgets, make_event(), dsn=dsn)
    assert await keys(receiver) == ["plain", "ship-1"]
    assert await receiver.sql("SELECT DISTINCT queue_id FROM receiver_outbox") == [{"queue_id": QUEUE_ID}]
    assert len(await receiver.inbox()) == 3


async def test_a_handler_that_uses_one_key_for_two_tasks_fails_with_that_reason(receiver):
    async def chain(transaction, event):
        await transaction.execute(outbox.task("ship", event.task_id, key="always"))

    store = UncheckedStore(receiver.lane(), consumer_name="shop", queue_id=QUEUE_ID, on_result=Handler(chain))
    await store.apply(make_event())
    with pytest.raises(HandlerFailed) as failed:
        await store.apply(make_event())
    assert "its own key" in failed.value.reason
