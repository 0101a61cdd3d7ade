"""The transaction in which `once` runs a function and stores its receipt, on Django's connection.

The transaction is Django's own `atomic`. But `call.py` must tell an error of the function from one of the COMMIT, so
`atomic` is entered and left by separate methods instead of a `with` statement.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from typing import Any, Final

from django.db import Error, connections, transaction

from orbit.error_numbers import NO_SUCH_TABLE, TABLE_DENIED
from receiver import features
from receiver.django.installed import configured_database_name, database_alias, has_transaction
from receiver.django.routing import warn_of_routed_writes
from receiver.outbox import outages
from receiver.receipts.statements import add_django_advice, error_number, in_database

_ADVICE: Final = {
    TABLE_DENIED: "once needs SELECT, INSERT and UPDATE on receiver_receipts",
    NO_SUCH_TABLE: "once needs the table receiver_receipts; run `python manage.py migrate`",
}


class AtomicTransaction:
    """Implements `receiver.receipts.transaction.Transaction`. The methods raise Django's errors."""

    advice_if_open = "remove the outer atomic"
    advice_if_broken = (
        "it must not close the connection, nor catch a deadlock, nor catch another database error without an inner"
        " atomic"
    )
    sleep_on_loop: Callable[[float], None] | None = None

    def __init__(self, connection: Any = None) -> None:
        warn_of_routed_writes("once")
        self.connection = connection or connections[database_alias()]
        self._atomic: Any = None
        self._hooks: list[Any] = []
        self.wants_rollback = False

    @staticmethod
    def errno_of(error: Exception) -> int | None:
        return error_number(error) if isinstance(error, Error) else None

    @staticmethod
    def is_outage(error: Exception) -> bool:
        """Django's errors have the same arguments as the driver's."""
        return outages.is_outage(error)

    @property
    def is_open(self) -> bool:
        return has_transaction(self.connection)

    @property
    def has_required_hooks(self) -> bool:
        return not all(robust for *_, robust in self._hooks)

    @property
    def is_broken(self) -> bool:
        return bool(self.connection.needs_rollback) and not self.wants_rollback

    @property
    def caught_error(self) -> BaseException | None:
        error: BaseException | None = self.connection.rollback_exc
        return error

    def call(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call the function in the open transaction, and set `wants_rollback` if it calls `set_rollback(True)`.

        Django's flag `needs_rollback` cannot tell, because it is also set when the function catches a database error,
        such as one of `bulk_create`. So the connection's `set_rollback` is wrapped during the call.
        """
        connection, set_rollback = self.connection, self.connection.set_rollback

        def record_rollback(rollback: bool) -> None:
            set_rollback(rollback)
            # Within an inner `atomic` that has a savepoint, `set_rollback` only concerns that block.
            if not any(connection.savepoint_ids):
                self.wants_rollback = rollback

        self.wants_rollback, connection.set_rollback = False, record_rollback
        try:
            return function(*args, **kwargs)
        finally:
            del connection.set_rollback  # removes the wrapper, so that the class's own method applies again

    def is_part_of(self, outer: object) -> bool:
        return isinstance(outer, AtomicTransaction) and outer.connection is self.connection

    def call_without_receipt(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        with transaction.atomic(self.connection.alias):
            return function(*args, **kwargs)

    def begin(self) -> None:
        """Also clear `rollback_exc`, so that `caught_error` cannot return an older error."""
        atomic = transaction.atomic(self.connection.alias)
        atomic.__enter__()
        self._atomic, self.connection.rollback_exc = atomic, None

    def execute(self, sql: str, values: Mapping[str, Any]) -> int:
        with self._cursor_after(sql, values) as cursor:
            return int(cursor.rowcount)

    def fetch(self, sql: str, values: Mapping[str, Any]) -> list[Any]:
        with self._cursor_after(sql, values) as cursor:
            return list(cursor.fetchall())

    def on_commit(self, hook: Callable[[], object]) -> None:
        self.connection.on_commit(hook)

    def prepare_commit(self) -> None:
        """Take the callbacks of `on_commit` from Django, and keep them for `run_commit_hooks`.

        Django drops them when a COMMIT raises an error, even if it has succeeded and only its answer was lost.

        The callback of Celery's `delay_on_commit` is called at once instead. It writes its task into the outbox table
        in this transaction, so the task commits with the receipt. If it ran after the COMMIT, a crash in between would
        lose the task, because the next attempt finds the receipt and skips the function.
        """
        hooks, self.connection.run_on_commit, self._hooks = self.connection.run_on_commit, [], []
        for savepoints, callback, robust in hooks:
            # An error of a `robust` callback must not fail the transaction, so such a callback always waits for the
            # COMMIT.
            if not robust and any(feature.only_sends_task(callback) for feature in features.in_use()):
                callback()
            else:
                self._hooks.append((savepoints, callback, robust))

    def commit(self) -> None:
        atomic, self._atomic = self._atomic, None
        atomic.__exit__(None, None, None)

    def run_commit_hooks(self) -> None:
        self.connection.run_on_commit = self._hooks.copy()  # Django empties it
        self.connection.run_and_clear_commit_hooks()

    def roll_back(self, *, reconnect: bool = False) -> None:
        atomic, self._atomic = self._atomic, None
        if reconnect:
            self._disconnect()  # first, because a ROLLBACK would wait behind an interrupted statement
        try:
            if atomic is not None:
                self.connection.set_rollback(True)
                atomic.__exit__(None, None, None)
        except Error:
            self._disconnect()

    def _disconnect(self) -> None:
        with suppress(Error):
            self.connection.close()

    @contextmanager
    def separate_connection(self) -> Iterator[AtomicTransaction]:
        with closing(connections.create_connection(self.connection.alias)) as connection:
            yield AtomicTransaction(connection)

    @contextmanager
    def _cursor_after(self, sql: str, values: Mapping[str, Any]) -> Iterator[Any]:
        with self.connection.cursor() as cursor:
            try:
                cursor.execute(in_database(sql, self._database), values)
            except Error as error:
                add_django_advice(error, _ADVICE.get(error_number(error)))
                raise
            yield cursor

    @cached_property
    def _database(self) -> str:
        return configured_database_name(self.connection)
