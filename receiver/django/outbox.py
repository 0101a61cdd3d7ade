"""Submit a task if, and only if, Django's transaction commits.

Only `submit` is public. In the other functions, `row` has the values of the task's INSERT, and `before` has statements
that must run first in the same transaction. `row` is None if the caller only has such statements, and no task.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Unpack

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, IntegrityError, connections
from django.db.transaction import TransactionManagementError

from receiver.core.handler.current import CURRENT_CALL
from receiver.core.records.outbox.advice import outbox_advice
from receiver.django.installed import (
    ALIAS_SETTING,
    configured_database_name,
    database_alias,
    has_transaction,
    receiver_name,
)
from receiver.outbox import after, tenants
from receiver.outbox.poll_timer import note_write
from receiver.outbox.records.inserts import insert_for, query_for_keys
from receiver.outbox.records.progress import progress_parameters
from receiver.outbox.request import QUEUE_VARIABLE, build_row

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.outbox.records.inserts import CompanionWrite
    from receiver.outbox.request import Options

__all__ = ["submit"]

# This needs --skip-checks, because Django's checks import urls.py before migrating. If that import sends a task, it
# would fail on the missing table again.
_MIGRATE_COMMAND: Final = "`python manage.py migrate receiver --skip-checks`"


class NoTransaction(TransactionManagementError):  # type: ignore[misc]  # - Django ships no types
    """A task was not written, because it would not have been committed together with any rows."""

    row: dict[str, Any] | None
    """The checked values of the task's INSERT, for a caller that may commit it by itself."""


def submit(handler: str, payload: object, *, key: str, **options: Unpack[Options]) -> None:
    """Write a task into the outbox, inside `atomic` or a handler. The arguments are those of `receiver.outbox.task`.

    Raises InvalidRequest for a wrong argument, IntegrityError if the key has another task, and
    TransactionManagementError outside of a transaction, where a crash could separate the task from your rows.
    """
    write(build_project_row(handler, payload, key, options))


def build_project_row(handler: str, payload: object, key: str, options: Options) -> dict[str, Any]:
    """Validate a task and return the values of its INSERT. The default queue comes from Django's settings."""
    return build_row(handler, payload, key, options, configured_queue=getattr(settings, QUEUE_VARIABLE, None))


def in_transaction() -> bool:
    """Return whether a statement on Django's connection would wait for a COMMIT. This opens no connection."""
    return has_transaction(connections[database_alias()])


def write(row: dict[str, Any] | None, before: Sequence[CompanionWrite] = ()) -> None:
    """Execute the INSERT of a row in Django's open transaction. Raises as `submit` does."""
    connection = connections[database_alias()]
    _require_mysql(connection)
    if not in_transaction():
        error = NoTransaction(
            f"submit needs a transaction: call it in the same atomic(using={database_alias()!r}) that writes your rows,"
            " and not in on_commit"
        )
        error.row = row
        raise error
    if before:  # only the task's INSERT checks its database by itself
        _require_expected_database(connection)
    insert(row, connection, before)


def insert(row: dict[str, Any] | None, connection: Any, before: Sequence[CompanionWrite] = ()) -> None:
    if row is None:
        _execute(before, connection)
        return
    if keys := after.required_keys(row):
        with connection.cursor() as cursor:
            cursor.execute(_qualify_if_shared(query_for_keys(keys, row["queue_id"]), connection), ())
            after.check_keys_exist(keys, cursor.fetchall())
    sql, expected = insert_for(row), _expected_database(connection)
    try:
        _execute([*before, (tenants.only_in(sql, expected) if expected else sql, row)], connection)
    except IntegrityError as error:
        if tenants.is_wrong_database_error(error):
            _require_expected_database(connection)
        raise
    note_write()  # a relay in this process then polls sooner


def execute(writes: Sequence[CompanionWrite], connection: Any) -> None:
    """Execute statements without a task on the application's connection, which can be in a tenant's database."""
    _require_mysql(connection)
    _require_expected_database(connection)
    _execute(writes, connection)


def _execute(writes: Sequence[CompanionWrite], connection: Any) -> None:
    _require_mysql(connection)
    try:
        with connection.cursor() as cursor:
            for sql, values in writes:
                cursor.execute(_qualify_if_shared(sql, connection), values)
    except DatabaseError as error:
        if advice := outbox_advice(error, migrate=_MIGRATE_COMMAND):
            error.args = (error.args[0], f"{advice} ({error.args[1]})")
        raise


def _qualify_if_shared(sql: str, connection: Any) -> str:
    if not _is_outbox_shared():
        return sql
    if not (database := configured_database_name(connection)):
        raise ImproperlyConfigured(f"{tenants.SHARED_OUTBOX_VARIABLE} needs a NAME in DATABASES[{database_alias()!r}]")
    return tenants.qualify_tables(sql, database.replace("%", "%%"))


def _is_outbox_shared() -> bool | None:
    """Return whether all databases share the outbox of the configured one, or None if the project has not said."""
    return tenants.is_shared(getattr(settings, tenants.SHARED_OUTBOX_VARIABLE, None))


def _expected_database(connection: Any) -> str:
    """Return the database in which the connection must be, or an empty text if any will do."""
    return configured_database_name(connection) if _is_outbox_shared() is None else ""


def _require_expected_database(connection: Any) -> None:
    # A handler's connection is always in the workers' database, and a query would cost it a round trip.
    if CURRENT_CALL.get() is None and (expected := _expected_database(connection)):
        with connection.cursor() as cursor:
            tenants.require_current(cursor, expected)


def _require_mysql(connection: Any) -> None:
    if connection.vendor != "mysql":
        raise ImproperlyConfigured(
            f"the outbox needs MySQL in DATABASES[{database_alias()!r}]; {ALIAS_SETTING} chooses another"
        )


def read_progress(query: str, handler: str, key: str) -> Sequence[Sequence[Any]]:
    """Run a query of `receiver.outbox.records.progress`, which tells how far the task with this key has got."""
    connection = connections[database_alias()]
    with connection.cursor() as cursor:
        cursor.execute(_qualify_if_shared(query, connection), progress_parameters(receiver_name(), handler, key))
        return list(cursor.fetchall())
