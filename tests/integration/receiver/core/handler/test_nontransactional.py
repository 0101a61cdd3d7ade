"""A result whose call has written a table that no rollback covers is not repeated, because that would double rows."""

import pytest

from orbit.mysql.connection import session
from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.receiver.fixtures.notes_table import add, apply, apply_together, event_of, notes


@pytest.fixture(autouse=True)
async def with_trigger(receiver, lane, monkeypatch):
    """A trigger copies each note whose name begins with `logged` into the MyISAM table `attempts`."""
    # A server with GTIDs refuses such a write in a transaction, unless it is not logged.
    monkeypatch.setattr(session, "SETTINGS", (*session.SETTINGS, session.Setting("sql_log_bin", "0", "")))
    await receiver.sql("CREATE TABLE attempts (name VARCHAR(64)) ENGINE = MyISAM")
    await receiver.sql(
        "CREATE TRIGGER logs AFTER INSERT ON notes FOR EACH ROW"
        " IF LEFT(NEW.name, 6) = 'logged' THEN INSERT INTO attempts VALUES (NEW.name); END IF"
    )
    yield
    await receiver.sql("DROP TABLE attempts")


async def attempts(receiver):
    return sorted(row["name"] for row in await receiver.sql("SELECT name FROM attempts"))


def writes(tx, event):
    tx.execute(add(event.key))


def queues(tx, event):
    tx.execute_later(add(event.key))


def fails_afterwards(tx, event):
    writes(tx, event)
    raise KeyError


@pytest.mark.parametrize("handler", [writes, queues, fails_afterwards])
async def test_the_result_fails_with_the_way_out(receiver, lane, handler):
    with pytest.raises(HandlerFailed, match=r"RowsNotRolledBack.*InnoDB.*quarantine retry"):
        await apply(lane, handler, key="logged")
    assert (await notes(receiver), await receiver.inbox()) == (set(), [])


@pytest.mark.parametrize("handler", [writes, queues])
async def test_no_call_of_a_batch_is_repeated(receiver, handler):
    events = [event_of(number, key=f"{'logged' if number >= 20 else 'plain'}-{number}") for number in range(40)]
    outcomes = await apply_together(receiver, handler, events)
    rows = await attempts(receiver)
    held = {event.key for event, end in zip(events, outcomes, strict=True) if "RowsNotRolledBack" in str(end)}
    assert 0 < len(rows) == len(set(rows))
    assert set(rows) <= held
    assert all(isinstance(outcome, HandlerFailed) for outcome in outcomes[20:])


async def test_such_a_table_can_be_read(lane):
    assert (await apply(lane, lambda tx, _: tx.execute("INSERT INTO notes SELECT name FROM attempts"))).applied


async def test_a_temporary_table_of_a_stored_function_leaves_no_rows(receiver, lane):
    await receiver.sql(
        "CREATE FUNCTION scratch() RETURNS INT READS SQL DATA"
        " BEGIN CREATE TEMPORARY TABLE sums (n INT); DROP TEMPORARY TABLE sums; RETURN 1; END"
    )
    try:
        with pytest.raises(HandlerFailed, match="KeyError"):
            await apply(lane, lambda tx, event: (tx.fetch("SELECT scratch()"), fails_afterwards(tx, event)), key="a")
        assert (await apply(lane, lambda tx, _: tx.execute("INSERT INTO notes VALUES (scratch())"))).applied
    finally:
        await receiver.sql("DROP FUNCTION scratch")


async def test_the_option_allows_the_write(receiver, lane):
    assert (await apply(lane, writes, key="logged", mistakes=Mistakes(accept_outside_writes=True))).applied
    assert await attempts(receiver) == ["logged"]
