"""The session of a cancelled statement is killed, but never if its id could mean another session."""

import asyncio

import pytest

from orbit.mysql.statement import Statement
from orbit.mysql.transaction import Transaction
from receiver.core.inbox.outcome import HandlerFailed
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.notes_table import apply
from tests.support.timeouts import time_out

SLEEPING = "SELECT id FROM information_schema.processlist WHERE db = DATABASE() AND state = 'User sleep'"


async def impatient(transaction, _):
    await asyncio.wait_for(transaction.execute("DO SLEEP(60)"), 77)


def with_identity(change):
    def pretend(monkeypatch):
        async def changed(transaction):
            return change(*await identity(transaction))

        identity = Transaction.identity
        monkeypatch.setattr(Transaction, "identity", changed)

    return pretend


@pytest.mark.parametrize(
    ("pretend", "kills"),
    [
        (lambda _: None, 1),
        (with_identity(lambda session_id, server: (session_id + 1000, server)), 0),
        (with_identity(lambda session_id, _: (session_id, "another")), 0),
        (
            lambda monkeypatch: monkeypatch.setattr(
                "receiver.core.inbox.calls.abandoned._UPTIME", Statement("SELECT '', -1")
            ),
            0,
        ),
    ],
    ids=["the same server", "a proxy", "a failover", "a restart"],
)
async def test_only_a_session_of_the_same_server_is_killed(receiver, lane, monkeypatch, pretend, kills):
    async def count_kills():
        return int((await receiver.sql("SHOW GLOBAL STATUS LIKE 'Com_kill'"))[0]["Value"])

    before = await count_kills()
    applying = asyncio.create_task(apply(lane, impatient))
    await eventually(lambda: receiver.sql(SLEEPING))
    pretend(monkeypatch)
    await time_out(77)
    with pytest.raises(HandlerFailed):
        await applying
    assert await count_kills() - before == kills


async def test_a_failure_without_a_running_statement_costs_no_search_for_a_session(receiver, lane):
    async def count_searches():
        return await receiver.sql("SHOW GLOBAL STATUS LIKE 'Com_show_processlist'")

    before = await count_searches()
    for handler in (lambda _transaction, _event: 1 / 0, lambda transaction, _: transaction.execute("DO missing")):
        with pytest.raises(HandlerFailed):
            await apply(lane, handler)
    assert await count_searches() == before
