"""MySQL transactions for the child process that runs Celery's scheduler under `receiver work --beat`.

Celery's scheduler is synchronous, so these use blocking PyMySQL connections instead of the worker's async pool.

The timeouts here are for a child that is *frozen* (suspended) inside a transaction, whose locks would otherwise block
the next leader.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final

from orbit.error_numbers import DEADLOCK, LOCK_WAIT_TIMEOUT
from orbit.runtime.variables import VARIABLES
from receiver.core.config.logins import load_dsn
from receiver.outbox.dsn_connections import single_connection
from receiver.outbox.outages import is_outage
from receiver.outbox.records.inserts import insert_for

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from receiver.celery.records.beat.entries import BeatWriter
    from receiver.outbox.records.inserts import CompanionWrite

IDLE_TIMEOUT_S: Final = 10
"""MySQL closes a connection that is idle for this long. That is shorter than the leader's lease, so a frozen child
holds no locks any more when another worker takes over."""
SET_IDLE_TIMEOUTS: Final = (
    f"SET SESSION wait_timeout = {IDLE_TIMEOUT_S}, SESSION net_read_timeout = {IDLE_TIMEOUT_S},"
    f" SESSION net_write_timeout = {IDLE_TIMEOUT_S}"
)

_LOCK_TIMEOUT_S: Final = IDLE_TIMEOUT_S + 2
"""How long a statement waits for a lock: long enough for MySQL to close the connection of a frozen child that has it.
"""
_ANSWER_TIMEOUT_S: Final = _LOCK_TIMEOUT_S + 2
_DATABASE_ERRORS: Final = ("DatabaseError", "InterfaceError")
"""The names that PEP 249 gives to the exceptions of every driver, and that Django has too."""


class _LazyWriter:
    """An open transaction of the scheduler (a `BeatWriter`) that only connects at its first statement.

    So the application's code before that statement may take longer than the idle timeout.
    """

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self.connection: Any = None

    def execute(self, sql: str, values: Mapping[str, Any]) -> Sequence[Sequence[Any]]:
        if self.connection is None:
            opening = single_connection(
                load_dsn(VARIABLES), autocommit=False, lock_s=_LOCK_TIMEOUT_S, answer_s=_ANSWER_TIMEOUT_S
            )
            self.connection = self._stack.enter_context(opening)
            self.connection.query(SET_IDLE_TIMEOUTS)
        with self.connection.cursor() as cursor:
            cursor.execute(sql, values)
            return list(cursor.fetchall())

    def write_task(self, row: dict[str, Any] | None, companion_writes: Sequence[CompanionWrite]) -> None:
        for sql, values in companion_writes:
            self.execute(sql, values)
        if row is not None:
            self.execute(insert_for(row), row)


@contextmanager
def standalone_transaction() -> Iterator[BeatWriter]:
    """Run a block in a transaction on a new connection, and commit it. Raises the driver's errors.

    Connecting each time also finds the new primary after a failover.
    """
    with ExitStack() as stack:
        writer = _LazyWriter(stack)
        yield writer
        if writer.connection is not None:
            writer.connection.commit()


def is_transient(error: BaseException | None) -> bool:
    """Whether an exception, or one of its causes, is an outage, a lock wait timeout or a deadlock.

    Such an error says nothing about the scheduled run, so it does not count as that run's error.
    """
    while error is not None:
        is_database_error = any(base.__name__ in _DATABASE_ERRORS for base in type(error).__mro__)
        if is_database_error and (is_outage(error) or error.args[:1] in ((LOCK_WAIT_TIMEOUT,), (DEADLOCK,))):
            return True
        error = error.__cause__ or error.__context__
    return False
