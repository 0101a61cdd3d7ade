"""Receivers with one common mistake each, as processes: `python -m tests.support.chaos.mutants NAME`.

`HandWritten` is a plain store with PyMySQL, independent of ours, and it is right. Each subclass has one mistake.
Its transactions have no time limit of their own: SIGUSR1 lets those that are running miss it.
They use STORE_DSN, so that a fault on that way cannot hit one of the receiver's other transactions.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import pymysql

from orbit.launch import run_command
from orbit.mysql.connection.blocking import connect
from orbit.mysql.errors import CommitUnconfirmed, NotCommitted, Stage, classify
from orbit.runtime.logs import configure_logging, get_logger
from receiver.cli import run_consume
from receiver.core.consume import path as event_path
from receiver.core.consume.deliveries import DeliveryHandler
from receiver.core.inbox.outcome import Applied
from receiver.core.inbox.record import Record, record_of
from receiver.core.inbox.statements import INSERT_INBOX, SELECT_MANY
from receiver.core.inbox.store import Store
from receiver.core.settings import load_consume_settings, load_dsn
from receiver.core.setup import probe

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.protocol.events.event import Event


Connection: TypeAlias = "pymysql.Connection[pymysql.cursors.Cursor]"

FIRST: Final = Applied(applied=True, duplicate=False)
DUPLICATE: Final = Applied(applied=True, duplicate=True)
VIEW: Final = (
    "INSERT INTO receiver_task_views VALUES (%s, %s, %s, %s, %s, %s, %s, 1, UTC_TIMESTAMP(6), UTC_TIMESTAMP(6)) AS new"
    " ON DUPLICATE KEY UPDATE task_version = new.task_version, last_event_id = new.last_event_id, state = new.state,"
    " result = new.result, applied_events = receiver_task_views.applied_events + 1"
)
EFFECT: Final = (
    "INSERT INTO orders (task_id, state) VALUES (%s, %s) AS new"
    " ON DUPLICATE KEY UPDATE state = new.state, results = results + 1"
)

_log: Final = get_logger("tests.mutant")
_limits: Final[set[asyncio.Timeout]] = set()


@asynccontextmanager
async def _time_limit() -> AsyncIterator[None]:
    async with asyncio.timeout(None) as limit:
        _limits.add(limit)
        try:
            yield
        finally:
            _limits.remove(limit)


def _end_limits() -> None:
    for limit in _limits:
        limit.reschedule(0)


class HandWritten(Store):
    """One transaction and one connection for each event. It is for tasks with one event each."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._dsn = load_dsn({"ORBIT_RECEIVER_DSN": os.environ["STORE_DSN"]})

    async def apply_batch(self, events, deadline, calls):
        verdicts = []
        for event in events:
            try:
                verdicts.append(await self.apply(event))
            except (CommitUnconfirmed, NotCommitted) as error:
                verdicts.append(error)
        return verdicts

    async def apply(self, event: Event) -> Applied:
        record = record_of(event, **self.scope)
        try:
            async with _time_limit():
                return await asyncio.to_thread(self.transaction, record)
        except TimeoutError:
            raise CommitUnconfirmed(None, 0) from None
        except pymysql.MySQLError as error:
            raise self.failure(error) from None

    def transaction(self, record: Record) -> Applied:
        """Store the event, its view and its effect."""
        connection = self.connect()
        try:
            with connection.cursor() as cursor:
                if not self.claim(cursor, record):
                    return DUPLICATE
                self.advance(cursor, record)
            try:
                self.commit(connection)
            except pymysql.MySQLError as error:
                raise CommitUnconfirmed(error.args[0], 0) from None
            return FIRST
        finally:
            connection.close()

    def connect(self) -> Connection:
        return connect(self._dsn, autocommit=False, row_lock_s=10, metadata_lock_s=10, answer_s=30)

    def claim(self, cursor: pymysql.cursors.Cursor, record: Record) -> bool:
        """Insert the event into the inbox. Return false if it is there."""
        try:
            cursor.execute(INSERT_INBOX.sql(record.inbox).decode())
        except pymysql.IntegrityError:
            return False
        return True

    def advance(self, cursor: pymysql.cursors.Cursor, record: Record) -> None:
        """Write the view and the effect."""
        cursor.execute(VIEW, list(record.view.values()))
        cursor.execute(EFFECT, (record.task_id, record.view["state"]))

    def commit(self, connection: Connection) -> None:
        connection.commit()

    @staticmethod
    def failure(error: pymysql.MySQLError) -> Exception:
        errno = error.args[0]
        return NotCommitted(errno, classify(Stage.WORKING, errno), Stage.WORKING)


class AcknowledgesBeforeCommit(HandWritten):
    """Answers at once, and stores the event in the background."""

    async def apply(self, event: Event) -> Applied:
        self._later = asyncio.create_task(super().apply(event))
        return FIRST


class LooksAfterCommit(HandWritten):
    """After a COMMIT without an answer, asks with a SELECT whether the event is new."""

    async def apply(self, event: Event) -> Applied:
        self._new = False
        try:
            return await super().apply(event)
        except CommitUnconfirmed:
            if await asyncio.to_thread(self.found, record_of(event, **self.scope)):
                return DUPLICATE
        self._new = True
        _log.info("rolled back, so once more", event_id=event.event_id)
        return await asyncio.to_thread(self.transaction, record_of(event, **self.scope))

    def found(self, record: Record) -> bool:
        connection = self.connect()
        with connection, connection.cursor() as cursor:
            return bool(cursor.execute(SELECT_MANY.sql({**self.scope, "event_ids": [record.event_id]}).decode()))

    def claim(self, cursor: pymysql.cursors.Cursor, record: Record) -> bool:
        return super().claim(cursor, record) or self._new


class RepeatsTheStatement(HandWritten):
    """After a deadlock, repeats the statement and not the transaction."""

    def advance(self, cursor: pymysql.cursors.Cursor, record: Record) -> None:
        try:
            super().advance(cursor, record)
        except pymysql.OperationalError:
            super().advance(cursor, record)


class KnowsOneException(HandWritten):
    """Repeats after an OperationalError. It takes every other exception for a bad event, and skips it."""

    async def apply(self, event: Event) -> Applied:
        try:
            async with _time_limit():
                return await asyncio.to_thread(self.transaction, record_of(event, **self.scope))
        except pymysql.OperationalError as error:
            raise self.failure(error) from None
        except Exception as error:  # noqa: BLE001 - the mistake
            _log.info("bad event skipped", event_id=event.event_id, error=type(error).__name__)
            return FIRST


class PingsBeforeCommit(HandWritten):
    """Makes sure that there is a connection before it commits."""

    def commit(self, connection: Connection) -> None:
        connection.ping(reconnect=True)
        connection.commit()


class StoresNoEvent(HandWritten):
    """Only writes the view, which has the newest state anyway."""

    def claim(self, cursor: pymysql.cursors.Cursor, record: Record) -> bool:
        return True


class DropsRedelivered(DeliveryHandler):
    """Takes an event that is delivered again for one that is known."""

    async def __call__(self, deliveries, end):
        end([one for one in deliveries if one.attempt > 1], None)
        if new := [one for one in deliveries if one.attempt == 1]:
            await super().__call__(new, end)


async def _no_check(_: object) -> None:
    """The tables are right, somebody has decided."""


def main() -> None:
    """Run the receiver that the command line names."""
    configure_logging()
    signal.signal(signal.SIGUSR1, lambda *_: asyncio.get_running_loop().call_soon_threadsafe(_end_limits))
    store: type[Store] = HandWritten
    match sys.argv[1]:
        case "drops-redelivered":
            vars(event_path).update(DeliveryHandler=DropsRedelivered)
        case "unchecked-tables":
            vars(probe).update(check_at_start=_no_check)
        case name:
            store = STORES[name]
    vars(event_path).update(Store=store)
    run_consume(load_consume_settings(os.environ))


STORES: Final[dict[str, type[HandWritten]]] = {
    "right": HandWritten,
    "acknowledges-before-commit": AcknowledgesBeforeCommit,
    "looks-after-commit": LooksAfterCommit,
    "repeats-the-statement": RepeatsTheStatement,
    "knows-one-exception": KnowsOneException,
    "pings-before-commit": PingsBeforeCommit,
    "stores-no-event": StoresNoEvent,
}

if __name__ == "__main__":
    run_command(main, drains=True)
