"""How often the Store talks to MySQL for one event, counted by a proxy that reads the packets."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from receiver import Receiver
from receiver.core.inbox.outcome import Applied, VersionConflict
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import PATIENT, ReceiverDatabase
from tests.support.receiver.fixtures.process import cancelled_task
from tests.support.wire.events import an_event
from toxiproxy.mysql.proxy import MySQLProxy

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.core.inbox.store import Store

pytestmark = pytest.mark.older_mysql


async def test_a_newer_event_takes_two_commands_a_stale_one_six_a_duplicate_four_and_then_two(
    receiver: ReceiverDatabase,
) -> None:
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        store = receiver.store(dsn=receiver.dsns.run.with_host("127.0.0.1", proxy.port), times=PATIENT)
        await store.apply(an_event(1, version=1))  # opens the connection, which is not part of any event
        assert await _trips(proxy, store, an_event(2, version=5)) == (2, Applied(applied=True, duplicate=False))
        assert await _trips(proxy, store, an_event(9, version=6)) == (2, Applied(applied=True, duplicate=False))
        # INSERT with the view, which refuses; ROLLBACK; INSERT, SELECT, UPDATE, COMMIT.
        assert await _trips(proxy, store, an_event(3, version=4)) == (6, Applied(applied=False, duplicate=False))
        # INSERT, refused, ROLLBACK, SELECT, ROLLBACK. After a known event, the SELECT comes first.
        assert await _trips(proxy, store, an_event(3, version=4)) == (4, Applied(applied=False, duplicate=True))
        assert await _trips(proxy, store, an_event(2, version=5)) == (2, Applied(applied=True, duplicate=True))
        assert await _trips(proxy, store, an_event(5, version=7)) == (4, Applied(applied=True, duplicate=False))
        assert await _trips(proxy, store, an_event(6, version=8)) == (2, Applied(applied=True, duplicate=False))
        before = proxy.round_trips(1)
        with pytest.raises(VersionConflict):
            await store.apply(an_event(4, version=8))
        assert proxy.round_trips(1) - before == 5


async def _trips(proxy: MySQLProxy, store: Store, event: Event) -> tuple[int, Applied]:
    before = proxy.round_trips(1)
    answer = await store.apply(event)
    return proxy.round_trips(1) - before, answer


@pytest.mark.parametrize(("text", "options"), [("plain", ""), ("a;b", "?sql_mode=TRADITIONAL")])
async def test_the_round_trips_that_a_receiver_adds_to_its_handler(receiver, api, variables, text, options):
    """They are the INSERTs with the notes, the fence, and COMMIT."""
    tasks, transactions = [], []

    async def handler(transaction, _):
        ((thread_id, _),) = await transaction.fetch("SELECT CONNECTION_ID(), :text", {"text": text})
        connection = proxy.connection_of(thread_id)
        transactions.append((connection, len(proxy.transactions(connection)) - 1))

    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        dsn = receiver.dsns.run.with_host("127.0.0.1", proxy.port).render() + options
        async with Receiver(handler, variables=variables | {"ORBIT_RECEIVER_DSN": dsn}):
            # The first result on a connection also asks for the server's settings.
            while len(dict(transactions)) == len(transactions):
                tasks.append(await cancelled_task(api))
                await eventually(receiver.inbox, lambda rows: len(rows) == len(tasks))
        connection, number = transactions[-1]
        trace = proxy.transactions(connection)[number]
    # The statements are the session's mark, two INSERTs, two for the family's row, the notes, the key's row in the
    # outbox, SET, the turn, the handler's own, SET, the fence, and two that ask whether a rollback would undo all.
    assert (trace.round_trips, trace.statements, trace.ended) == (1 + 3, 14, "COMMIT")
