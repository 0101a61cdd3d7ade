"""`first_time` with a source, on each kind of connection of SQLAlchemy."""
# ruff: noqa: F811 - the fixture `shop` is imported

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime
from uuid import UUID

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import InvalidRequestError, OperationalError, ProgrammingError
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session
from starlette.datastructures import QueryParams

from orbit.sandbox.mysql.server import admin_cursor
from receiver import first_time
from tests.support.processes.waiting import wait_until
from tests.support.receiver.fixtures.once_sessions import Sessions, Word, shop, shop_dsn, url_of  # noqa: F401

WAITING = "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT INTO %receiver_messages%'"


@pytest.fixture(autouse=True)
def no_messages(shop):
    shop.sql("DELETE FROM receiver_messages")


def deliver(engine, key, **options):
    with engine.begin() as connection:
        return first_time(connection, **{"source": "bank", "key": key} | options)


@pytest.mark.parametrize("kind", ["maker", "scoped", "flask", "binds"])
def test_the_key_commits_and_rolls_back_with_the_callers_rows(shop, kind):
    sessions = Sessions(kind, shop.dsn)
    with sessions.opened():
        session = sessions.factory if kind in ("scoped", "flask") else sessions.factory()
        for word, end in [("lost", session.rollback), ("a", session.commit), ("doubled", session.commit)]:
            if first_time(session, source="bank", key=1):
                session.add(Word(word=word))
            session.add(Word(word="-"))  # the transaction goes on after a duplicate
            end()

    assert shop.words() == "--a"


@pytest.mark.parametrize("kind", ["session", "scoped", "connection"])
def test_an_async_connection_is_awaited_and_never_counts_as_true(shop, kind):
    async def deliver_twice():
        engine, answers = create_async_engine(url_of(shop.dsn, "aiomysql")), []
        maker = async_sessionmaker(engine)
        for _ in range(2):
            scoped = async_scoped_session(maker, lambda: 1)
            async with engine.connect() if kind == "connection" else scoped() as opened:
                given = scoped if kind == "scoped" else opened
                with pytest.raises(TypeError, match="await"):
                    bool(first_time(given, source="bank", key=1))
                answers.append(await first_time(given, source="bank", key=1))
                await opened.commit()
        await engine.dispose()
        return answers

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(asyncio.run, deliver_twice()).result() == [True, False]


def test_a_new_message_costs_one_statement(shop):
    statements = []
    event.listen(shop.engine, "before_cursor_execute", lambda *arguments: statements.append(arguments[2]))
    assert deliver(shop.engine, 1, content=b"body")
    assert [statement.split()[0] for statement in statements] == ["INSERT"]


@pytest.mark.parametrize("charset", ["utf8mb4", "latin1"])
def test_keys_compare_by_bytes_and_are_stored_readably(shop, charset):
    engine = create_engine(url_of(shop.dsn).update_query_dict({"charset": charset}))
    keys = ["a", "A", "a ", "á", "a\u0301", "支付😀", "%s:x'\\", "😀" * 512, UUID(int=1), ("orders", 0, 7), 0]
    assert [deliver(engine, key) for key in keys] == [True] * len(keys)
    assert [deliver(engine, key) for key in [*keys, b"a", "0", ["orders", "0", 7]]] == [False] * (len(keys) + 3)
    assert deliver(engine, "a", source="Bank")
    engine.dispose()

    stored = shop.sql("SELECT message_key FROM receiver_messages WHERE source = 'bank'")
    assert stored == sorted([*map(str, keys[:-2]), '["orders","0","7"]', "0"])


@pytest.mark.parametrize(
    "arguments",
    [
        *(
            {"key": key}
            for key in (None, "", " ", b"", (), ("shop", None), "k" * 513, b"\xff", "\ud800", True, 1.5, {})
        ),
        *({"source": source} for source in (None, "", "s" * 129)),
        {"content": object()},
        {"content": iter([1])},
    ],
    ids=lambda arguments: ascii(arguments)[:20].partition(" at")[0],
)
def test_a_wrong_argument_is_named_and_nothing_is_stored(shop, arguments):
    with pytest.raises((ValueError, TypeError), match=next(iter(arguments))):
        deliver(shop.engine, **{"key": 1} | arguments)
    assert shop.sql("SELECT source FROM receiver_messages") == []


@pytest.mark.parametrize("options", [{"isolation_level": "AUTOCOMMIT"}, {"connect_args": {"autocommit": True}}])
def test_it_raises_without_a_transaction(shop, options):
    engine = create_engine(url_of(shop.dsn), **options)
    with pytest.raises(InvalidRequestError, match="open transaction"):
        deliver(engine, 1)
    with pytest.raises(TypeError, match=r"Engine; .*engine\.begin"):
        first_time(engine, source="bank", key=1)
    engine.dispose()


def test_a_time_is_one_key_in_every_time_zone(shop):
    times = map(datetime.fromisoformat, ["2026-03-01T12:00+02:00", "2026-03-01T10:00Z", "2026-03-01T10:00:00.5"])
    assert [deliver(shop.engine, ("open", time)) for time in times] == [True, False, True]
    assert deliver(shop.engine, date(2026, 3, 1))
    assert shop.sql("SELECT message_key FROM receiver_messages") == [
        "2026-03-01",
        '["open","2026-03-01T10:00:00+00:00"]',
        '["open","2026-03-01T10:00:00.500000"]',
    ]


@pytest.mark.parametrize(("key", "advice"), [(None, r"key=\(type, "), (("open", None), 'field or "-"')])
def test_a_missing_id_is_told_what_to_pass(shop, key, advice):
    with pytest.raises(ValueError, match=advice):
        deliver(shop.engine, key)


def test_a_drivers_connection_is_told_a_way_that_works(shop):
    for word, end in [("lost", "rollback"), ("a", "commit"), ("doubled", "commit")]:
        with shop.engine.begin() as connection:
            with pytest.raises(TypeError, match=r"connections\.Connection; .*`connection\.connection\.cursor\(\)`"):
                first_time(connection.connection.driver_connection, source="bank", key=1)
            if first_time(connection, source="bank", key=1):
                connection.connection.cursor().execute("INSERT INTO words (word) VALUES (%s)", [word])
            getattr(connection, end)()
    assert shop.words() == "a"


def test_only_content_that_both_deliveries_give_is_compared(shop):
    assert deliver(shop.engine, 1, content={"cents": 5, "lines": (1, 2)})
    assert not deliver(shop.engine, 1, content={"lines": [1, 2], "cents": 5})
    assert not deliver(shop.engine, 1)
    with pytest.raises(RuntimeError, match="other content"):
        deliver(shop.engine, 1, content={"cents": 6, "lines": (1, 2)})
    assert (deliver(shop.engine, 2), deliver(shop.engine, 2, content="later")) == (True, False)


def test_each_value_of_a_repeated_field_is_compared(shop):
    assert [deliver(shop.engine, 1, content=QueryParams("a=1&a=2")) for _ in range(2)] == [True, False]
    with pytest.raises(RuntimeError, match="other content"):
        deliver(shop.engine, 1, content=QueryParams("a=9&a=2"))


def test_a_conflict_is_found_although_the_callers_snapshot_is_older(shop):
    with shop.engine.connect().execution_options(isolation_level="REPEATABLE READ") as connection:
        connection.execute(text("SELECT * FROM receiver_messages"))
        deliver(shop.engine, 1, content="first")
        with pytest.raises(RuntimeError, match="other content"):
            first_time(connection, source="bank", key=1, content="second")


@pytest.mark.parametrize(("end", "is_first"), [("commit", False), ("rollback", True)])
def test_a_copy_waits_for_the_first_transaction(shop, end, is_first):
    with ThreadPoolExecutor(1) as thread, shop.engine.connect() as connection:
        assert first_time(connection, source="bank", key=1)
        copy = thread.submit(deliver, shop.engine, 1)
        wait_until(lambda: shop.sql(WAITING), "the copy's INSERT")
        getattr(connection, end)()
        assert copy.result() is is_first


def test_the_lock_wait_timeout_bounds_the_wait_of_a_copy(shop):
    engine = create_engine(url_of(shop.dsn), connect_args={"init_command": "SET innodb_lock_wait_timeout = 1"})
    with shop.engine.connect() as connection:
        assert first_time(connection, source="bank", key=1)
        with pytest.raises(OperationalError, match="1205"):
            deliver(engine, 1)
    engine.dispose()


@pytest.mark.older_mysql
@pytest.mark.parametrize(("level", "locked"), [("READ COMMITTED", []), ("REPEATABLE READ", ["PRIMARY", "by_time"])])
def test_a_rolled_back_savepoint_locks_gaps_only_at_repeatable_read(shop, mysql, level, locked):
    locks = "SELECT index_name FROM performance_schema.data_locks WHERE object_schema = %s AND lock_type = 'RECORD'"
    with shop.engine.connect().execution_options(isolation_level=level) as connection:
        connection.execute(text("INSERT INTO words (word) VALUES ('a')"))
        with connection.begin_nested() as savepoint:
            assert first_time(connection, source="bank", key="rolled back")
            savepoint.rollback()
        with admin_cursor(mysql.admin) as cursor:
            cursor.execute(locks, [shop.dsn.database])
            assert sorted({index for (index,) in cursor}) == locked
        if not locked:
            assert deliver(shop.engine, 1, source="other")


def test_a_missing_table_is_an_error_that_says_how_to_create_it(shop):
    shop.sql("RENAME TABLE receiver_messages TO hidden")
    try:
        with pytest.raises(ProgrammingError, match="receiver migrate"):
            deliver(shop.engine, 1)
    finally:
        shop.sql("RENAME TABLE hidden TO receiver_messages")


def test_an_applications_tests_can_use_sqlite():
    engine = create_engine("sqlite://")
    with Session(engine) as session:
        assert first_time(session, source="bank", key=1, content="lost")
    assert [deliver(engine, 1, content="a"), deliver(engine, 1, content="a")] == [True, False]
    with pytest.raises(RuntimeError, match="other content"):
        deliver(engine, 1, content="b")
    engine.dispose()


def test_it_loads_nothing_of_orbit_or_celery(shop):
    program = """
import sys, sqlalchemy
from receiver import first_time
with sqlalchemy.create_engine(sys.stdin.read()).begin() as connection:
    assert first_time(connection, source="bank", key=1)
heavy = ("celery", "kombu", "orbit.sdk", "orbit.server", "orbit.protocol", "orbit.mysql", "httpx", "websockets")
print([name for name in sys.modules if name.startswith(heavy)])
"""
    url = url_of(shop.dsn).render_as_string(hide_password=False)
    done = subprocess.run([sys.executable, "-c", program], input=url, capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"
