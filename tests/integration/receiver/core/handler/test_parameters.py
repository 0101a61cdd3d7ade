"""Rarer forms of parameters, for the raw cursor and for `execute`."""

import asyncio

import pytest
import sqlalchemy as sa

from receiver.core.handler.sql.statements import execute_statement, queue_statement
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_table import apply, notes

INSERT = "INSERT INTO notes VALUES (%s)"
ITEMS = "CREATE TABLE items (id INT PRIMARY KEY, size INT DEFAULT 7)"
UNEVEN = [{"id": 1}, {"id": 2, "size": 2}, {"id": 3}, {"id": 4, "size": 4}]
items = sa.Table("items", sa.MetaData(), sa.Column("id", sa.Integer), sa.Column("size", sa.Integer))


async def with_cursor(lane, work):
    await apply(lane, lambda tx, _: work(tx.connection.connection.cursor()))


async def sizes(receiver):
    return [row["size"] for row in await receiver.sql("SELECT size FROM items ORDER BY id")]


async def test_executemany_takes_none(lane):
    answers = []
    await with_cursor(lane, lambda cursor: answers.append(cursor.executemany(INSERT, None)))
    assert answers == [None]


async def test_a_closed_cursor_takes_no_list(lane):
    def work(cursor):
        cursor.close()
        with pytest.raises(Exception, match="Cursor closed"):
            cursor.executemany(INSERT, [("a",)])

    await with_cursor(lane, work)


async def test_an_iterator_sees_the_rows_of_its_earlier_items(receiver, lane):
    def handler(tx, _):
        counts = (tx.fetch("SELECT COUNT(*) FROM notes")[0] for _ in range(3))
        tx.connection.connection.cursor().executemany("INSERT INTO notes SELECT %s", counts)

    await apply(lane, handler)
    assert await notes(receiver) == {"0", "1", "2"}


async def test_named_parameters_fill_the_update_clause(receiver, lane):
    upsert = "INSERT INTO notes VALUES (%(name)s) ON DUPLICATE KEY UPDATE name = %(other)s"
    rows = [{"name": "a", "other": "b"}, {"name": "a", "other": "c"}]
    await with_cursor(lane, lambda cursor: cursor.executemany(upsert, rows))
    assert await notes(receiver) == {"c"}


async def test_a_subclass_of_bytes_is_written_as_bytes(receiver, lane):
    class Digest(bytes):
        pass

    await with_cursor(lane, lambda cursor: cursor.execute(INSERT, [Digest(b"abc")]))
    assert await notes(receiver) == {"abc"}


async def test_a_statement_without_parameters_keeps_its_percent_sign(receiver, lane):
    def handler(tx, _):
        tx.connection.exec_driver_sql("INSERT INTO notes VALUES ('5%')", execution_options={"no_parameters": True})

    await apply(lane, handler)
    assert await notes(receiver) == {"5%"}


async def test_the_applications_own_connection_follows_the_same_rules(receiver):
    """A task's transaction and `receiver.testing` use these functions on such a connection."""

    def work():
        with engine_of(receiver.dsns.admin).begin() as connection:
            execute_statement(connection, items.insert(), UNEVEN)
            with pytest.raises(LookupError, match="no row matches"):
                queue_statement(connection, "DELETE FROM items WHERE id = 9", {}, None, must_match=True)

    await receiver.sql(ITEMS)
    await asyncio.to_thread(work)
    assert await sizes(receiver) == [7, 2, 7, 4]


async def test_uneven_dicts_follow_a_translated_schema(receiver, lane):
    await receiver.sql(ITEMS)
    statement = items.to_metadata(sa.MetaData(), schema="tenant").insert()
    translated = statement.execution_options(schema_translate_map={"tenant": receiver.dsns.admin.database})
    await apply(lane, lambda tx, _: tx.execute(translated, UNEVEN))
    assert await sizes(receiver) == [7, 2, 7, 4]


async def test_a_list_leaves_its_id_on_the_cursor(receiver, lane):
    def work(cursor):
        cursor.executemany("INSERT INTO numbered (size) VALUES (%s)", [(1,), (2,)])
        assert (cursor.rowcount, cursor.lastrowid) == (2, 1)

    await receiver.sql("CREATE TABLE numbered (id INT AUTO_INCREMENT PRIMARY KEY, size INT)")
    await with_cursor(lane, work)


async def test_the_rows_before_a_wrong_one_are_written(receiver, lane):
    def work(cursor):
        with pytest.raises(Exception, match="not all arguments"):
            cursor.executemany("INSERT INTO notes SELECT %s", [("first",), ("too", "many")])

    await with_cursor(lane, work)
    assert await notes(receiver) == {"first"}


async def test_uneven_dicts_work_beside_an_sql_expression(receiver, lane):
    await receiver.sql("CREATE TABLE items (id INT PRIMARY KEY, size INT DEFAULT 7, at DATETIME)")
    statement = sa.table("items", *map(sa.column, ("id", "size", "at"))).insert().values(at=sa.func.now())
    await apply(lane, lambda tx, _: tx.execute(statement, UNEVEN))
    assert await sizes(receiver) == [7, 2, 7, 4]


@pytest.mark.parametrize("method", ["execute", "execute_later", "fetch"])
@pytest.mark.parametrize("parameters", [("a",), [("a",), ("b",)]], ids=["tuple", "list of tuples"])
async def test_parameters_without_names_get_advice(lane, method, parameters):
    with pytest.raises(HandlerFailed, match="parameters need names"):
        await apply(lane, lambda tx, _: getattr(tx, method)(INSERT, parameters))


async def test_a_tuple_of_dicts_is_a_list(receiver, lane):
    rows = ({"name": "a"}, {"name": "b"})
    await apply(lane, lambda tx, _: tx.execute_later("INSERT INTO notes VALUES (:name)", rows))
    assert await notes(receiver) == {"a", "b"}


async def test_an_awaited_execute_later_gets_advice(receiver, lane):
    async def awaits_it(tx, _):
        await tx.execute_later("INSERT INTO notes VALUES ('a')")

    async def awaits_something_else(_, event):
        await event.result

    with pytest.raises(HandlerFailed, match="call it without await"):
        await apply(lane, awaits_it)
    with pytest.raises(HandlerFailed, match="TypeError") as other:
        await apply(lane, awaits_something_else, event_type="task.cancelled")
    assert ("execute_later" in str(other.value), await notes(receiver)) == (False, set())
