"""A pool of blocking MySQL connections, for a caller that cannot await and must not use the application's transaction.

In the methods, `row` has the values of a task's INSERT, and `before` has statements that run first in the same
transaction. `row` is None for a write that sends no task, such as one of Celery's result backend.

No two processes ever use the same connection. Idle connections are stored by process id, because a server such as uWSGI
forks without running Python's fork hooks.
"""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import nullcontext, suppress
from queue import Empty, Full, LifoQueue
from threading import Semaphore
from typing import Any, Final, TypeVar

from receiver.core.records.outbox.advice import outbox_advice
from receiver.outbox.outages import NoPrimary, waits_out_outages
from receiver.outbox.records.inserts import CompanionWrite

T = TypeVar("T")

LOCK_TIMEOUT_S: Final = 10
ANSWER_TIMEOUT_S: Final = 2 * LOCK_TIMEOUT_S
"""The timeout for each answer. MySQL ends a lock wait sooner, so that a lock does not look like an outage."""

IS_READ_ONLY: Final = "{is_read_only}"
"""A placeholder that a query for `fetch` can have, to save the round trip of a separate check for a read-only server.
`fetch` replaces it with a condition that is true on such a server. The query must then return a row that begins with
NULL, as with `... UNION ALL SELECT NULL, NULL FROM DUAL WHERE {is_read_only}`.
"""

_STALE_MESSAGE: Final = "the server is read-only, so its rows may be out of date"
_MAX_IDLE: Final = 8
_idle_connections: Final[dict[tuple[int, Hashable], LifoQueue[Any]]] = {}
"""The idle connections, by process id and database. A forked child neither uses nor closes those that it has inherited,
because closing them would end the parent's sessions.
"""
_MAX_SENDERS: Final = 10
_sender_limits: Final[dict[int, Semaphore]] = {}
"""A semaphore for each process id, which limits concurrent sends, so that a thousand greenlets do not use up MySQL's
connections. It cannot cause a deadlock with another pool, because a thread that holds it waits for none.
"""


class OwnConnections(ABC):
    """A pool of connections with autocommit. Make an instance for each call, so that it has the current settings."""

    database: Hashable
    """Instances with the same value share their idle connections."""
    error: type[Exception]
    """The base class of the driver's errors."""
    retry_on: tuple[type[Exception], ...]
    """The errors after which a call is tried once more, on a new connection."""

    @abstractmethod
    def send(self, row: dict[str, Any] | None, failure: type[Exception], before: Sequence[CompanionWrite] = ()) -> None:
        """Call `commit`, and raise the caller's exception class `failure` instead of the errors in `retry_on`."""

    def commit(self, row: dict[str, Any] | None, before: Sequence[CompanionWrite]) -> None:
        """After an error, the statements may have committed."""

        def write(connection: Any, _is_new: bool) -> None:
            statement_count = len(before) + (0 if row is None else 1)
            if statement_count <= 1:  # autocommit makes a single statement atomic
                self._insert(row, connection, before)
                return
            with connection.cursor() as cursor:  # after an error, `_borrow` rolls back by closing the connection
                cursor.execute("BEGIN")
                self._insert(row, connection, before)
                cursor.execute("COMMIT")

        with nullcontext() if row is None else _sender_limits.setdefault(os.getpid(), Semaphore(_MAX_SENDERS)):
            self._borrow(write)

    def fetch(self, query: str, values: Mapping[str, Any], failure: type[Exception]) -> list[tuple[Any, ...]]:
        """Return the committed rows of a query from the primary server. Raises `failure` after a database error.

        Each read checks that it is on the primary, because a single stale answer would fail a task whose message or
        chord is missing from it. If a new connection is read-only too, that is an outage for a caller that waits out
        outages (see `outages`). Any other caller gets the rows of that server, so that a web page can still show
        results during maintenance.
        """
        from orbit.mysql.connection.primary import is_on_primary, read_only_condition  # most senders never read

        needs_primary = waits_out_outages()

        def read(connection: Any, is_new: bool) -> list[tuple[Any, ...]]:
            # An idle connection may lead to a server that a failover has made read-only.
            must_check_primary, query_checks_primary = needs_primary or not is_new, IS_READ_ONLY in query
            if must_check_primary and not query_checks_primary and not is_on_primary(connection):
                raise NoPrimary(_STALE_MESSAGE)
            condition = read_only_condition(connection) if must_check_primary else "FALSE"
            with connection.cursor() as cursor:
                cursor.execute(query.replace(IS_READ_ONLY, condition), values)
                rows = list(cursor.fetchall())
            if query_checks_primary and any(row[0] is None for row in rows):
                raise NoPrimary(_STALE_MESSAGE)
            return rows

        try:
            return self._run(lambda: self._borrow(read))
        except (self.error, NoPrimary) as error:
            raise failure(outbox_advice(error) or str(error)) from error

    @abstractmethod
    def _connect(self) -> Any:
        """Return a new connection."""

    @abstractmethod
    def _insert(self, row: dict[str, Any] | None, connection: Any, before: Sequence[CompanionWrite]) -> None:
        """Execute `before`, and the INSERT of a row if there is one."""

    def _run(self, function: Callable[[], T]) -> T:
        """Django's subclass uses another thread if this one runs an event loop."""
        return function()

    def _borrow(self, use: Callable[[Any, bool], T]) -> T:
        """The second try is safe even for an INSERT that got no answer, because a task keeps its idempotency key."""
        idle = _idle_connections.setdefault((os.getpid(), self.database), LifoQueue(_MAX_IDLE))
        errors: tuple[type[Exception], ...] = (*self.retry_on, NoPrimary)
        for is_last_try in (False, True):
            connection = None
            try:
                with suppress(Empty):
                    connection = None if is_last_try else idle.get_nowait()
                if is_new := connection is None:
                    connection = self._connect()
                result = use(connection, is_new)
                with suppress(Full):
                    idle.put_nowait(connection)
                    connection = None
            except errors:
                if is_last_try:
                    raise
            else:
                break
            finally:
                if connection is not None:
                    with suppress(*errors):
                        connection.close()
        return result
