"""Wraps the connection on which `first_time` inserts its key, so that Django's and SQLAlchemy's have one interface.

The key must commit with the caller's rows, so the connection must be in the caller's open transaction. Neither library
is imported unless the caller has done so.

After a duplicate key (error 1062), MySQL only rolls back the failed statement, so the INSERT needs no savepoint.

No error here is a RuntimeError. `first_time` raises that for a conflict, in which a known key comes with other content.
A caller that catches it acknowledges the message, which would be lost if the cause were a wrong connection.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final, Protocol

from orbit.error_numbers import DUPLICATE_KEY, NO_SUCH_TABLE, TABLE_DENIED
from receiver.django.installed import configured_database_name, database_alias, has_transaction
from receiver.outbox.autocommit import has_autocommit
from receiver.receipts.records.messages import READ_RESULT_CHARSET, SET_RESULT_CHARSET
from receiver.receipts.statements import add_django_advice, error_number, in_database

_ADVICE: Final = {
    TABLE_DENIED: "first_time needs SELECT and INSERT on this table",
    NO_SUCH_TABLE: "first_time needs this table; run `python manage.py migrate`, `receiver init` or `receiver migrate`",
}
_NO_TRANSACTION: Final = "first_time needs an open transaction, so that its key commits together with your rows"


class Connection(Protocol):
    """What `first_time` needs of a connection. The methods raise the errors of Django or SQLAlchemy."""

    is_sqlite: bool
    is_async: bool

    def insert(self, sql: str, values: Mapping[str, Any], *, has_ascii_key: bool = True) -> bool:
        """Execute a plain INSERT, and return False if its key exists."""

    def fetch(self, sql: str, values: Mapping[str, Any]) -> list[Any]:
        """Return the rows of a statement, if it has any."""


def default_django_connection() -> Connection:
    """Return the calling thread's connection to the receiver's database. Raises TypeError without Django."""
    if "django.db" not in sys.modules:
        raise TypeError("without Django, first_time needs a session or a connection, as in first_time(session, ...)")
    from receiver.django.routing import warn_of_routed_writes

    warn_of_routed_writes("first_time")
    return _DjangoConnection(sys.modules["django.db"].connections[database_alias()])


def wrap_connection(candidate: Any) -> Connection:
    """Return the connection that the caller has passed, or that of its session. Raises TypeError."""
    if _is_instance(candidate, "sqlalchemy.orm", "scoped_session"):
        candidate = candidate()
    if _is_instance(candidate, "sqlalchemy.orm", "Session"):
        from receiver.core.orm.binds import bind_of
        from receiver.receipts.default_bind import warn_of_other_binds

        bind = bind_of(candidate)
        warn_of_other_binds(candidate, bind.engine)
        candidate = candidate.connection(bind_arguments={"bind": bind})
    if _is_instance(candidate, "sqlalchemy.engine", "Connection"):
        return _SQLAlchemyConnection(candidate)
    if _is_instance(candidate, "django.db.backends.base.base", "BaseDatabaseWrapper") or _is_instance(
        candidate, "django.utils.connection", "ConnectionProxy"
    ):
        return _DjangoConnection(candidate)
    raise TypeError(
        "first_time takes a Session or Connection of SQLAlchemy, or a connection of Django, not"
        f" {type(candidate).__module__}.{type(candidate).__name__}; {_advice_for_argument(candidate)}"
    )


def _advice_for_argument(candidate: object) -> str:
    if hasattr(candidate, "cursor") or hasattr(candidate, "fetchone"):  # a driver's connection or cursor
        return (
            "create an engine of SQLAlchemy, write `with engine.begin() as connection:`, pass that connection, and run"
            " your own SQL on `connection.connection.cursor()`"
        )
    if hasattr(candidate, "begin"):  # an engine or a sessionmaker
        return "enter its `begin()`, as in `with engine.begin() as connection:`, and pass what that gives you"
    return "pass source and key by name"


def run_sync_of(candidate: Any) -> Callable[[Callable[[Any], bool]], Awaitable[bool]] | None:
    """Return the `run_sync` of an async session or connection, which calls blocking code with it, or else None."""
    if _is_instance(candidate, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        candidate = candidate()
    is_async = any(
        _is_instance(candidate, "sqlalchemy.ext.asyncio", name) for name in ("AsyncSession", "AsyncConnection")
    )
    return candidate.run_sync if is_async else None


def _is_instance(candidate: object, module: str, class_name: str) -> bool:
    """Like `isinstance`, but without importing the class's module."""
    return isinstance(candidate, getattr(sys.modules.get(module), class_name, ()))


class _DjangoConnection:
    is_async = False

    def __init__(self, connection: Any) -> None:
        self._connection, self.is_sqlite = connection, _is_sqlite(connection.vendor)
        if not has_transaction(connection):
            from django.db.transaction import TransactionManagementError

            raise TransactionManagementError(f"{_NO_TRANSACTION}; {_advice_to_begin(connection.alias)}")
        self._database = None if self.is_sqlite else configured_database_name(connection)

    def insert(self, sql: str, values: Mapping[str, Any], *, has_ascii_key: bool = True) -> bool:
        from django.db import DatabaseError
        from django.db.transaction import mark_for_rollback_on_error

        # Let an error doom the `atomic` block, as one of the ORM does. A deadlock rolls the transaction back, so a
        # caller who caught it and went on would otherwise commit later rows without the key.
        with mark_for_rollback_on_error(self._connection.alias), _readable_errors(self, has_ascii_key=has_ascii_key):
            try:
                self.fetch(sql, values)
            except DatabaseError as error:
                if _is_duplicate(error.__cause__):
                    return False
                add_django_advice(error, self._advice_for(error))
                raise
        return True

    def fetch(self, sql: str, values: Mapping[str, Any]) -> list[Any]:
        with self._connection.cursor() as cursor:
            cursor.execute(in_database(sql, self._database), values or None)
            return list(cursor.fetchall()) if cursor.description else []

    def _advice_for(self, error: Exception) -> str | None:
        alias = self._connection.alias
        if alias == database_alias() or error_number(error) != NO_SUCH_TABLE:
            return _ADVICE.get(error_number(error))
        from receiver.django.routing import advice_to_migrate

        return f"in {alias!r}, first_time needs a source and the table receiver_messages; {advice_to_migrate(alias)}"


def _advice_to_begin(alias: str) -> str:
    """Say how to open a transaction of Django, whose `atomic` raises in a thread with a running event loop."""
    import asyncio  # Django has loaded it

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return f"call it inside `atomic` for {alias!r}; in a library's signal, put the library's whole view in `atomic`"
    return (
        "in async code, move it and your writes into a plain function, and write"
        f" `await sync_to_async(transaction.atomic(using={alias!r})(function))()`"
    )


class _SQLAlchemyConnection:
    def __init__(self, connection: Any) -> None:
        self._connection, self.is_sqlite = connection, _is_sqlite(connection.dialect.name)
        self.is_async: bool = connection.dialect.is_async
        if not self.is_sqlite and has_autocommit(connection):
            from sqlalchemy.exc import InvalidRequestError

            raise InvalidRequestError(f"{_NO_TRANSACTION}; use a connection without AUTOCOMMIT")

    def insert(self, sql: str, values: Mapping[str, Any], *, has_ascii_key: bool = True) -> bool:
        from sqlalchemy.exc import DBAPIError

        with _readable_errors(self, has_ascii_key=has_ascii_key):
            try:
                self.fetch(sql, values)
            except DBAPIError as error:
                if _is_duplicate(error.orig):
                    return False
                if advice := _ADVICE.get(error_number(error.orig)):
                    error.add_detail(advice)
                raise
        return True

    def fetch(self, sql: str, values: Mapping[str, Any]) -> list[Any]:
        if self.is_sqlite:
            sql = re.sub(r"%\((\w+)\)s", r":\1", sql)
        else:
            sql = in_database(sql, self._connection.engine.url.database)
        result = self._connection.exec_driver_sql(sql, values)
        return list(result) if result.returns_rows else []


@contextmanager
def _readable_errors(connection: Connection, *, has_ascii_key: bool) -> Iterator[None]:
    """Make sure that the error of a duplicate key is valid UTF-8, by having MySQL answer in utf8mb4 meanwhile.

    That error quotes the key's first 64 bytes, in the session's character set. With utf8mb3, they can end inside a
    character. For such a text, mysqlclient puts a null pointer into `args`, and mysql-connector drops the error number.
    INSERT IGNORE would hide other errors too, and ON DUPLICATE KEY UPDATE needs another privilege.
    """
    if has_ascii_key or connection.is_sqlite or (charset := _result_charset(connection)) == "utf8mb4":
        yield
        return
    try:
        connection.fetch(SET_RESULT_CHARSET, {"charset": "utf8mb4"})
        yield
        connection.fetch(SET_RESULT_CHARSET, {"charset": charset})  # in `try`, because a time limit can interrupt it
    except BaseException:
        with suppress(Exception):  # if the connection is lost, the caller needs the first error
            connection.fetch(SET_RESULT_CHARSET, {"charset": charset})
        raise


def _result_charset(connection: Connection) -> object:
    [(charset,)] = connection.fetch(READ_RESULT_CHARSET, {})
    return charset


def _is_sqlite(vendor: str) -> bool:
    if vendor not in {"mysql", "sqlite"}:
        raise TypeError(f"first_time needs MySQL, or SQLite in tests, but this connection is to {vendor}")
    return vendor == "sqlite"


def _is_duplicate(error: BaseException | None) -> bool:
    is_of_sqlite = getattr(error, "sqlite_errorname", None) == "SQLITE_CONSTRAINT_PRIMARYKEY"
    return is_of_sqlite or error_number(error) == DUPLICATE_KEY
