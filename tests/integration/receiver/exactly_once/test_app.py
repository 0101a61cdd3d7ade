"""An App's task with `exactly_once` runs inside `once`, and gets the transaction as `tx`."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone

import pytest
from sqlalchemy import Engine, NullPool, Pool, create_engine, event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from orbit.sdk import InvalidConfiguration, TaskContext
from receiver import App, once, outbox
from receiver.core.handler.sql.guard import NotAllowed
from receiver.testing import run_tasks, submitted
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.manual_examples import engine_of

NOTE = "INSERT INTO notes (task_key, said) VALUES ('', :said)"


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    task_key: Mapped[str] = mapped_column(default="")
    said: Mapped[str] = mapped_column(primary_key=True)


@dataclass
class Credit:
    cents: int


def with_credit():
    app = App()
    mail = app.task("mail")(lambda payload: None)

    @app.task("credit", exactly_once=True)
    def credit(tx, order: Credit) -> Credit:
        tx.execute(NOTE, {"said": order.cents})
        tx.execute(mail.statement(order.cents))
        return Credit(100 // order.cents)

    return app, credit


async def said(shop):
    return [note for _, note in await shop.notes()]


async def run(shop, function):
    app = App()
    await shop.commit(app.task("task", exactly_once=True)(function).statement())
    return await run_tasks(app, dsn=shop.dsn)


@pytest.fixture
def sessions(shop):
    return sessionmaker(engine_of(shop.run_dsn))


@pytest.mark.oceanbase
async def test_a_task_that_runs_again_writes_nothing_and_has_the_same_value(shop):
    (app, credit), got = with_credit(), []
    credit.on_success(lambda tx, event, result: got.append(result))
    await shop.commit(credit.statement(Credit(4), key="a"))
    await run_tasks(app, dsn=shop.dsn)
    await shop.sql("UPDATE receiver_outbox SET state = 'waiting' WHERE operation_key = 'a'")
    await run_tasks(app, dsn=shop.dsn)
    assert (await said(shop), got) == (["4"], [Credit(25), Credit(25)])
    first, second = await submitted(dsn=shop.dsn)
    assert (first.task.recovery_safety, second.handler) == ("IDEMPOTENT", "mail")


async def test_an_exception_rolls_back_the_rows_and_the_tasks(shop):
    app, credit = with_credit()
    await shop.commit(credit.statement(Credit(0), key="a"))
    with pytest.raises(ZeroDivisionError):
        await run_tasks(app, dsn=shop.dsn)
    assert (await said(shop), len(await submitted(dsn=shop.dsn))) == ([], 1)


async def test_a_call_that_is_repeated_sends_its_tasks_under_the_same_keys(shop):
    app, credit = with_credit()
    await shop.commit(credit.statement(Credit(4), key="a"))
    await run_tasks(app, dsn=shop.dsn)
    for table in ("receiver_receipts", "notes"):
        await shop.sql(f"DELETE FROM {table}")
    await shop.sql("UPDATE receiver_outbox SET state = 'waiting' WHERE operation_key = 'a'")
    await run_tasks(app, dsn=shop.dsn)
    assert (await said(shop), len(await submitted(dsn=shop.dsn))) == (["4"], 2)


async def test_tx_can_stand_anywhere(shop):
    app = App()

    def with_context(payload: str, tx, context: TaskContext):
        tx.execute(NOTE, {"said": f"{payload} {context.attempt_number}"})

    functions = [
        lambda tx: tx.execute(NOTE, {"said": "only"}),
        lambda text="default", tx=None: tx.execute(NOTE, {"said": text}),
        with_context,
        lambda: None,
    ]
    tasks = [app.task(f"t{number}", exactly_once=True)(function) for number, function in enumerate(functions)]
    await shop.commit(tasks[0].statement(), tasks[1].statement(), tasks[2].statement("attempt"), tasks[3].statement())
    await run_tasks(app, dsn=shop.dsn)
    assert await said(shop) == ["attempt 1", "default", "only"]


async def test_an_explicit_none_is_not_the_default(shop):
    app = App()

    @app.task("purge", exactly_once=True)
    def purge(tx, keep_days: int | None = 30):
        tx.execute(NOTE, {"said": str(keep_days)})

    await shop.commit(purge.statement(), purge.statement(None))
    await run_tasks(app, dsn=shop.dsn)
    assert await said(shop) == ["30", "None"]


async def test_a_payload_that_does_not_fit_fails_its_task(shop):
    await shop.commit(outbox.task("credit", {"cent": 1}, key="a"))
    (event,) = await run_tasks(with_credit()[0], dsn=shop.dsn, raise_errors=False)
    assert (event.state, event.error_code) == ("FAILED", "INVALID_PAYLOAD")


def test_the_option_only_belongs_in_a_definition():
    task = App().task("a", exactly_once=True)(lambda payload: None)
    for error, wrong in (
        (TypeError, lambda: task.statement(1, exactly_once=False)),
        (InvalidConfiguration, lambda: App().task("a", exactly_once="no")(lambda: None)),
        (InvalidConfiguration, lambda: App(defaults={"exactly_once": True})),
    ):
        with pytest.raises(error, match="exactly_once"):
            wrong()


async def test_a_worker_without_a_database_does_not_start(monkeypatch):
    monkeypatch.delenv("ORBIT_RECEIVER_DSN", raising=False)
    with pytest.raises(InvalidConfiguration, match="ORBIT_RECEIVER_DSN"):
        await with_credit()[0].run(None)


async def test_tx_has_the_members_of_a_handlers_transaction(shop):
    def function(tx):
        tx.lock("notes")
        tx.session.add(Note(said="session"))
        assert tx.execute("UPDATE notes SET said = said WHERE said IN (:words)", {"words": ["session", "other"]}) == 1
        tx.execute_later(NOTE, [{"said": "later"}, {"said": "later too"}])
        with suppress(KeyError), tx.session.begin():
            tx.execute(NOTE, {"said": "undone"})
            raise KeyError
        tx.connection.execute(text(NOTE), {"said": "connection"})
        tx.session.add(Note(said=f"{tx.fetch('SELECT COUNT(*) FROM notes')[0][0]} before"))

    await run(shop, function)
    assert await said(shop) == ["4 before", "connection", "later", "later too", "session"]


async def test_an_async_function_has_them_too(shop):
    engine = create_async_engine(engine_of(shop.run_dsn).url.set(drivername="mysql+aiomysql"), poolclass=NullPool)

    async def function(tx):
        await tx.lock("notes")
        tx.execute_later(NOTE, {"said": "later"})
        assert await tx.fetch("SELECT said FROM notes") == [("later",)]
        with suppress(KeyError):
            async with tx.session.begin_nested():
                await tx.execute(NOTE, {"said": "undone"})
                raise KeyError
        assert await tx.connection.scalar(text("SELECT COUNT(*) FROM notes")) == 1
        async with tx.join(async_sessionmaker(engine)) as session:
            session.add(Note(said="joined"))
            await session.commit()
        tx.execute_later(NOTE, {"said": "last"})
        tx.session.add(Note(said="session"))

    await run(shop, function)
    assert await said(shop) == ["joined", "last", "later", "session"]


async def test_a_time_with_a_zone_keeps_its_instant_in_a_timestamp(shop):
    await shop.sql("CREATE TABLE times (stamp TIMESTAMP, digits DATETIME)")
    noon = datetime(2026, 5, 1, 12, tzinfo=timezone(timedelta(hours=2)))
    await run(
        shop, lambda tx: tx.connection.execute(text("INSERT INTO times VALUES (:at, :at)"), {"at": noon}) and None
    )
    (row,) = await shop.sql("SELECT UNIX_TIMESTAMP(stamp) AS stamp, digits FROM times")
    assert (datetime.fromtimestamp(row["stamp"], UTC), row["digits"]) == (noon, noon.replace(tzinfo=None))


async def test_a_deadlock_repeats_the_call_even_if_it_is_caught(shop):
    await shop.sql("CREATE TABLE counters (id INT PRIMARY KEY, n INT)")
    await shop.sql("INSERT INTO counters VALUES (1, 0), (2, 0)")
    add, errors = "UPDATE counters SET n = n + 1 WHERE id = :id", []
    has_first_row, has_second_row = threading.Event(), threading.Event()

    def function(tx):
        try:
            with tx.session.begin_nested():
                tx.execute(add, {"id": 1})
                has_first_row.set()
                assert has_second_row.wait(DEADLINE_S)
                tx.execute(add, {"id": 2})
        except DBAPIError as error:
            errors.append(error)

    def larger_transaction():
        with engine_of(shop.run_dsn).begin() as other:
            other.execute(text(NOTE), [{"said": str(number)} for number in range(50)])
            other.execute(text(add), {"id": 2})
            has_second_row.set()
            assert has_first_row.wait(DEADLINE_S)
            other.execute(text(add), {"id": 1})

    await asyncio.gather(run(shop, function), asyncio.to_thread(larger_transaction))
    assert (len(errors), [row["n"] for row in await shop.sql("SELECT n FROM counters")]) == (1, [2, 2])


async def test_joined_sessions_behave_as_on_their_own_connection(shop, sessions):
    @once(session=sessions)
    def helper(session):
        session.add(Note(said="helper"))

    def function(tx):
        with tx.join(sessions) as session:
            session.add(Note(said="committed"))
            session.commit()
            session.add(Note(said="undone"))
            session.flush()
            session.rollback()
            with sessions.begin() as inner:
                inner.add(Note(said="inner"))
            helper()
            session.get_one(Note, "committed")  # the close at the end of the block must not undo the next row
            tx.execute(NOTE, {"said": "beside"})

    await run(shop, function)
    assert await said(shop) == ["beside", "committed", "helper", "inner"]


@pytest.mark.parametrize("fails", [False, True])
async def test_a_joined_sessions_listeners_wait_for_the_real_commit(shop, sessions, fails):
    heard = []
    event.listen(sessions, "after_commit", lambda _: heard.append("mail"))

    def function(tx):
        with tx.join(sessions) as session:
            session.add(Note(said="committed"))
            session.commit()
        if fails:
            raise KeyError

    with suppress(KeyError):
        await run(shop, function)
    assert (heard, await said(shop)) == (([], []) if fails else (["mail"], ["committed"]))


async def test_another_connection_cannot_miss_a_joined_sessions_rows(shop, sessions):
    def function(tx):
        with tx.join(sessions) as session:
            session.add(Note(said="committed"))
            session.commit()
        with session.get_bind().connect() as connection:
            connection.execute(text("SELECT * FROM notes"))

    with pytest.raises(NotAllowed, match="cannot see"):
        await run(shop, function)


async def test_a_joined_engine_keeps_its_listeners(shop, sessions):
    engine = sessions.kw["bind"]

    @event.listens_for(engine, "checkout")
    def set_actor(connection, *_):
        connection.cursor().execute("SET @actor = 'actor 7'")

    @event.listens_for(engine, "commit")
    def audit(connection):
        connection.exec_driver_sql("INSERT INTO notes (task_key, said) VALUES ('', 'audit')")

    def function(tx):
        with tx.join(sessions), engine.begin() as connection:
            connection.exec_driver_sql("INSERT INTO notes (task_key, said) VALUES ('', @actor)")

    await run(shop, function)
    await run(shop, lambda tx: tx.execute("INSERT INTO notes (task_key, said) VALUES ('', IFNULL(@actor, 'nobody'))"))
    assert await said(shop) == ["actor 7", "audit", "nobody"]


async def test_a_named_lock_lasts_until_the_commit_and_no_longer(shop, sessions):
    is_free, taken, seen = "SELECT IS_FREE_LOCK(DATABASE()) AS free", [], []

    def look_before_commit(_):
        if taken and not seen:
            with sessions() as session:
                seen.append(session.scalar(text(is_free)))

    event.listen(Engine, "commit", look_before_commit)
    try:
        await run(shop, lambda tx: taken.extend(tx.fetch("SELECT GET_LOCK(DATABASE(), 0)")))
    finally:
        event.remove(Engine, "commit", look_before_commit)
    assert (taken, seen, await shop.sql(is_free)) == ([(1,)], [0], [{"free": 1}])


async def test_an_engine_with_other_settings_cannot_join(shop):
    engine = create_engine(engine_of(shop.run_dsn).url, connect_args={"init_command": "SET time_zone = '+02:00'"})

    def function(tx):
        with tx.join(sessionmaker(engine)) as session:
            session.execute(text("SELECT NOW()"))

    with pytest.raises(NotAllowed, match="time_zone"):
        await run(shop, function)
    engine.dispose()


async def test_a_joined_rollback_cannot_drop_a_queued_write(shop):
    engine = create_async_engine(engine_of(shop.run_dsn).url.set(drivername="mysql+aiomysql"), poolclass=NullPool)

    async def function(tx):
        async with tx.join(async_sessionmaker(engine)) as session:
            await session.execute(text(NOTE), {"said": "joined"})
            tx.execute_later(NOTE, {"said": "queued"})
            await session.rollback()

    with pytest.raises(NotAllowed, match="would also undo"):
        await run(shop, function)
    assert await said(shop) == []


async def test_a_commit_in_a_savepoint_that_is_rolled_back_is_not_announced(shop, sessions):
    heard = []
    event.listen(sessions, "after_commit", lambda _: heard.append("mail"))

    def function(tx):
        with suppress(KeyError), tx.session.begin_nested(), tx.join(sessions) as session:
            session.add(Note(said="undone"))
            session.commit()
            raise KeyError

    await run(shop, function)
    assert (heard, await said(shop)) == ([], [])


def write_outside(_tx, sessions):
    with sessions.begin() as session:
        session.add(Note(said="outside"))


def write_outside_in_a_thread(tx, sessions):
    with ThreadPoolExecutor() as pool:
        pool.submit(write_outside, tx, sessions).result()


def commit(tx, _sessions):
    tx.session.commit()


def roll_back(tx, _sessions):
    tx.connection.get_transaction().rollback()


def forget_to_commit(tx, sessions):
    with tx.join(sessions) as session:
        session.execute(text(NOTE), {"said": "joined"})


def undo_the_rows_of_others(tx, sessions):
    with tx.join(sessions) as session:
        session.execute(text(NOTE), {"said": "joined"})
        tx.execute(NOTE, {"said": "beside"})
        session.rollback()


def commit_by_ddl(tx, _sessions):
    tx.execute("CREATE TABLE others (id INT)")


def join_another_database(tx, _sessions):
    with tx.join(sessionmaker(create_engine("sqlite://", poolclass=NullPool))):
        pass


@pytest.mark.parametrize(
    "mistake",
    [
        write_outside,
        write_outside_in_a_thread,
        commit,
        roll_back,
        forget_to_commit,
        undo_the_rows_of_others,
        commit_by_ddl,
        join_another_database,
    ],
)
async def test_a_mistake_fails_the_task_even_if_its_error_is_caught(shop, sessions, mistake):
    def function(tx):
        tx.execute(NOTE, {"said": "before"})
        with suppress(Exception):
            mistake(tx, sessions)

    with pytest.raises(NotAllowed):
        await run(shop, function)
    assert await said(shop) == []


async def test_a_write_outside_can_be_accepted(shop, sessions, monkeypatch):
    monkeypatch.setenv("RECEIVER_ACCEPT_OUTSIDE_WRITES", "1")
    await run(shop, lambda tx: write_outside(tx, sessions))
    assert await said(shop) == ["outside"]


async def test_a_forgotten_await_fails_the_task(shop):
    async def function(tx):
        tx.execute(NOTE, {"said": "lost"})

    with pytest.raises(NotAllowed, match="await"):
        await run(shop, function)


async def test_a_later_statement_that_matches_nothing_fails_the_task(shop):
    async def function(tx):
        await tx.execute(NOTE, {"said": "before"})
        tx.execute_later("UPDATE notes SET said = 'after' WHERE said = 'none'", must_match=True)

    with pytest.raises(LookupError):
        await run(shop, function)
    assert await said(shop) == []


@pytest.mark.parametrize(
    ("kind", "is_closed"),
    [("plain", True), ("plain", False), ("async", True), ("async", False), ("plain in async", False)],
)
async def test_unflushed_changes_of_another_session_are_not_lost_in_silence(shop, sessions, kind, is_closed):
    engine = create_async_engine(engine_of(shop.run_dsn).url.set(drivername="mysql+aiomysql"), poolclass=NullPool)

    def forget_to_commit():
        (session := sessions()).add(Note(said="lost"))
        if is_closed:
            session.close()

    def plain(tx):
        tx.execute(NOTE, {"said": "tx"})
        forget_to_commit()

    async def awaited(tx):
        await tx.execute(NOTE, {"said": "tx"})
        if kind == "plain in async":
            return forget_to_commit()
        (session := async_sessionmaker(engine)()).add(Note(said="lost"))
        return await session.close() if is_closed else None

    with pytest.raises(NotAllowed, match="unwritten changes"):
        await run(shop, plain if kind == "plain" else awaited)
    assert await said(shop) == []


async def test_a_session_may_drop_its_changes_on_purpose(shop, sessions):
    def function(tx):
        with sessions() as session:
            session.add(Note(said="rolled back"))
            session.rollback()
        with suppress(LookupError), tx.join(sessions) as session:
            session.add(Note(said="raised"))
            raise LookupError
        tx.session.add(Note(said="kept"))

    await run(shop, function)
    assert await said(shop) == ["kept"]


@pytest.mark.parametrize("then", ["returns", "raises"])
async def test_a_write_without_rollback_stops_the_task(shop, receiver, then):
    await shop.sql("CREATE TABLE lasting (said TEXT) ENGINE = MyISAM")
    await shop.sql("CREATE TRIGGER copies AFTER INSERT ON notes FOR EACH ROW INSERT INTO lasting VALUES (NEW.said)")

    def without_binary_log(connection, *_):
        """A server with GTIDs refuses such a write, unless it is not logged."""
        with connection.cursor() as cursor:
            cursor.execute("SET sql_log_bin = 0")

    def function(tx):
        tx.execute(NOTE, {"said": "once"})
        if then == "raises":
            raise ConnectionError

    app = App()
    await shop.commit(app.task("task", exactly_once=True, retry_on=(ConnectionError,))(function).statement())
    event.listen(Pool, "connect", without_binary_log)
    try:
        (end,) = await run_tasks(app, dsn=receiver.dsns.admin.render(), raise_errors=False)
    finally:
        event.remove(Pool, "connect", without_binary_log)
        left = await shop.sql("SELECT * FROM lasting")
        await shop.sql("DROP TRIGGER copies")
        await shop.sql("DROP TABLE lasting")
    assert (end.state, end.result_as(dict)["exception"]) == ("FAILED", "RowsNotRolledBack")
    assert (left, await said(shop)) == ([{"said": "once"}], [])
