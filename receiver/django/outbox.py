"""Submit a task if, and only if, Django's transaction commits."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Unpack

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, connections
from django.db.transaction import TransactionManagementError

from receiver.django.installed import ALIAS_SETTING, alias, receiver_name
from receiver.inbox.outbox_errors import outbox_advice
from receiver.outbox.activity import note_write
from receiver.outbox.insert import insert_for
from receiver.outbox.progress import parameters
from receiver.outbox.request import QUEUE_VARIABLE, row_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.outbox.insert import Write
    from receiver.outbox.request import Options

__all__ = ["submit"]


class NoTransaction(TransactionManagementError):  # type: ignore[misc]  # - Django ships no types
    """A task was not written, because it would not have been committed together with any rows."""

    row: dict[str, Any]
    """The checked values of the task's INSERT, for a caller that may commit it by itself."""


def refuse_statements_in_atomic() -> None:
    """Raise TypeError if the statement of `outbox.task` is built inside `atomic`.

    Django cannot execute that statement, and on another connection it would not commit with the block.
    """
    if connections[alias()].in_atomic_block:
        raise TypeError(
            "inside Django's atomic, call the task's submit() or receiver.django.outbox.submit; Django cannot execute"
            " the statement of receiver.outbox.task"
        )


def submit(handler: str, payload: object, *, key: str, **options: Unpack[Options]) -> None:
    """Write a task into the outbox, inside `atomic` or a handler. The arguments are those of `receiver.outbox.task`.

    Raises InvalidRequest for a wrong argument, IntegrityError if the key has another task, and
    TransactionManagementError outside of a transaction, where a crash could separate the task from your rows.
    """
    write(row_in_project(handler, payload, key, options))


def row_in_project(handler: str, payload: object, key: str, options: Options) -> dict[str, Any]:
    """Call `row_of` with the queue of Django's settings."""
    return row_of(handler, payload, key, options, configured_queue=getattr(settings, QUEUE_VARIABLE, None))


def in_transaction() -> bool:
    """Return whether a statement on Django's connection would wait for a COMMIT. This opens no connection."""
    connection = connections[alias()]
    autocommit = connection.settings_dict["AUTOCOMMIT"] if connection.connection is None else connection.autocommit
    return bool(connection.in_atomic_block or not autocommit)


def write(row: dict[str, Any], before: Sequence[Write] = ()) -> None:
    """Execute the INSERT of a row in Django's open transaction. Raises as `submit` does."""
    connection = connections[alias()]
    _require_mysql(connection)
    if not in_transaction():
        refused = NoTransaction(
            f"submit needs a transaction: call it in the same atomic(using={alias()!r}) that writes your rows,"
            " and not in on_commit"
        )
        refused.row = row
        raise refused
    insert(row, connection, before)


def insert(row: dict[str, Any], connection: Any, before: Sequence[Write] = ()) -> None:
    """Execute the INSERT of a row on a connection of Django, with or without a transaction."""
    execute([*before, (insert_for(row), row)], connection)
    note_write()


def execute(writes: Sequence[Write], connection: Any) -> None:
    """Execute statements on a connection of Django, and add advice to their errors."""
    _require_mysql(connection)
    try:
        with connection.cursor() as cursor:
            for sql, values in writes:
                cursor.execute(sql, values)
    except DatabaseError as error:
        if advice := outbox_advice(error):
            error.args = (error.args[0], f"{advice} ({error.args[1]})")
        raise


def _require_mysql(connection: Any) -> None:
    if connection.vendor != "mysql":
        raise ImproperlyConfigured(f"the outbox needs MySQL in DATABASES[{alias()!r}]; {ALIAS_SETTING} chooses another")


def read_progress(query: str, handler: str, key: str) -> Sequence[Sequence[Any]]:
    """Execute the query of `receiver.outbox.progress`."""
    with connections[alias()].cursor() as cursor:
        cursor.execute(query, parameters(receiver_name(), handler, key))
        return list(cursor.fetchall())
