"""A handler's write to a table that no rollback covers is refused, because each repetition would double it."""

from contextlib import suppress

import pytest

from orbit.mysql.connection import session
from orbit.mysql.transaction import Transaction
from receiver.core.handler.mistakes import ACCEPT_VARIABLE, Mistakes
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.setup.startup import check_handler_tables
from tests.support.receiver.fixtures.notes_table import add, apply, notes

INSERT = "INSERT INTO attempts VALUES ('new')"


@pytest.fixture
async def started(receiver, lane, monkeypatch):
    """The lane of a receiver that has found the MyISAM table `attempts` at its start."""
    # A server with GTIDs refuses such a write in a transaction, unless it is not logged.
    monkeypatch.setattr(session, "SETTINGS", (*session.SETTINGS, session.Setting("sql_log_bin", "0", "")))
    await receiver.sql("CREATE TABLE attempts (name VARCHAR(64)) ENGINE = MyISAM")
    await receiver.sql("INSERT INTO attempts VALUES ('old')")
    await check_handler_tables(lane)
    yield lane
    await receiver.sql("DROP TABLE attempts")


async def attempts(receiver):
    return sorted(row["name"] for row in await receiver.sql("SELECT name FROM attempts"))


def running(sql):
    return lambda tx, _: tx.execute(sql)


def queues(tx, _):
    tx.execute_later(INSERT)


def catches_the_refusal(tx, _):
    tx.execute(add("first"))
    with suppress(Exception):
        tx.connection.exec_driver_sql(INSERT)


@pytest.mark.parametrize("handler", [running(INSERT), queues, catches_the_refusal])
async def test_the_write_is_not_sent_and_the_result_fails(receiver, started, handler):
    with pytest.raises(HandlerFailed) as failure:
        await apply(started, handler)
    assert ACCEPT_VARIABLE in failure.value.reason
    assert (await attempts(receiver), await notes(receiver), await receiver.inbox()) == (["old"], set(), [])


@pytest.mark.long
@pytest.mark.parametrize(
    "sql",
    [
        "/* why */ replace `attempts` values ('new')",
        "INSERT INTO `{database}` . attempts SELECT 'new'",
        "update attempts as a set a.name = 'new'",
        "DELETE FROM {database}.attempts",
    ],
)
async def test_each_form_of_a_write_is_refused(receiver, started, sql):
    with pytest.raises(HandlerFailed):
        await apply(started, running(sql.format(database=receiver.dsns.admin.database)))
    assert await attempts(receiver) == ["old"]


@pytest.mark.long
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO notes SELECT name FROM attempts",
        "UPDATE attempts JOIN notes USING (name) SET notes.name = 'new'",
        "DELETE FROM notes WHERE name = 'INSERT INTO attempts'",
    ],
)
async def test_such_a_table_can_be_read(started, sql):
    assert (await apply(started, running(sql))).applied


@pytest.mark.long
async def test_a_namesake_is_not_refused(receiver, started):
    other = f"{receiver.dsns.admin.database}_other"
    await receiver.sql(f"CREATE DATABASE {other}")
    try:
        await receiver.sql(f"CREATE TABLE {other}.notes (name VARCHAR(64)) ENGINE = MEMORY")
        await receiver.sql(f"CREATE TABLE {other}.attempts (name VARCHAR(64))")
        await check_handler_tables(started)
        assert (await apply(started, running(add("ours")), 1)).applied
        assert (await apply(started, running(f"INSERT INTO {other}.attempts VALUES ('new')"), 2)).applied
        with pytest.raises(HandlerFailed):
            await apply(started, running(f"INSERT INTO {other}.notes VALUES ('new')"), 3)
    finally:
        await receiver.sql(f"DROP DATABASE {other}")


@pytest.mark.long
async def test_a_name_in_another_case_is_another_table(receiver, started):
    if await receiver.sql("SELECT 1 WHERE @@lower_case_table_names"):
        pytest.skip("this server ignores the case of names")
    await receiver.sql("CREATE TABLE Attempts (name VARCHAR(64))")
    assert (await apply(started, running("INSERT INTO Attempts VALUES ('new')"))).applied


async def test_the_option_allows_the_write(receiver, started):
    assert (await apply(started, running(INSERT), mistakes=Mistakes(accept_outside_writes=True))).applied
    assert await attempts(receiver) == ["new", "old"]


async def test_a_converted_table_needs_no_restart(receiver, started):
    await receiver.sql("ALTER TABLE attempts ENGINE = InnoDB")
    assert (await apply(started, running(INSERT))).applied
    assert await attempts(receiver) == ["new", "old"]


async def test_no_call_looks_the_tables_up(started, monkeypatch):
    queries, fetch = [], Transaction.fetch

    def recording(self, statement, *arguments, **options):
        queries.append(statement)
        return fetch(self, statement, *arguments, **options)

    monkeypatch.setattr(Transaction, "fetch", recording)
    await check_handler_tables(started)
    of_the_start = set(map(id, queries))
    queries.clear()
    assert (await apply(started, running(add("first")))).applied
    assert of_the_start
    assert of_the_start.isdisjoint(map(id, queries))
