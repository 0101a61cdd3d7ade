"""Write a task of Celery or `django.tasks` into the outbox table, from synchronous code in a Django project.

`error_class` is the exception that the calling framework expects when a task cannot be sent.

For a task outside of a transaction, this module never opens the application's connection. The task could be sent while
Django loads. A web server that forks afterwards would then give the open connection to all its workers, and they would
read each other's answers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, TypeVar

from asgiref.sync import AsyncToSync
from django.db import Error, InterfaceError, OperationalError, connections

from receiver.django import outbox
from receiver.django.installed import database_alias
from receiver.outbox.connections import ANSWER_TIMEOUT_S, LOCK_TIMEOUT_S, OwnConnections
from receiver.outbox.records.inserts import CompanionWrite

T = TypeVar("T")

_ORM_THREAD_TIMEOUT_S: Final = 10
_CONNECTION_ERRORS: Final = (InterfaceError, OperationalError)


class DjangoConnections(OwnConnections):
    """A pool of autocommit connections apart from the application's, made with Django's settings and backend.

    Instances with the same `database` share their idle connections. So one is created for each call, and has the
    current settings.
    """

    error = Error
    retry_on = _CONNECTION_ERRORS

    def __init__(self) -> None:
        settings = connections.settings[database_alias()]
        self.database = tuple(settings[name] for name in ("HOST", "PORT", "USER", "NAME"))  # tests change the name

    def send(
        self, row: dict[str, Any] | None, error_class: type[Exception], before: Sequence[CompanionWrite] = ()
    ) -> None:
        """Like `commit`, but also callable in an event loop, and a lost connection raises `error_class`."""
        with _connection_errors_as(error_class):
            self._run(partial(self.commit, row, before))

    def _connect(self) -> Any:
        connection = connections.create_connection(database_alias())
        connection.settings_dict = connection.settings_dict | {"AUTOCOMMIT": True}
        connection.inc_thread_sharing()  # one thread after the other borrows it
        if _is_stock_backend(connection):
            _connect_with_timeouts(connection)
        return connection

    def _insert(self, row: dict[str, Any] | None, connection: Any, before: Sequence[CompanionWrite]) -> None:
        outbox.insert(row, connection, before)

    def _run(self, function: Callable[[], T]) -> T:
        """Django refuses SQL in an event loop, so there the function gets a thread of its own."""
        if not _is_in_event_loop():
            return function()
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(function).result()


def send(row: dict[str, Any] | None, error_class: type[Exception], before: Sequence[CompanionWrite] = ()) -> None:
    """Write a task in the open transaction, or else commit it. Raises Django's errors.

    Without a transaction, a lost connection raises `error_class`. The task may then have been committed or not.
    """
    if _is_in_event_loop():
        _send_from_event_loop(row, error_class, before)
    else:
        _write_or_commit(row, error_class, before)


def commit(row: dict[str, Any] | None, before: Sequence[CompanionWrite] = ()) -> None:
    """Commit a task for a caller that has no transaction. Raises Django's errors, after which it may be committed."""
    connection = connections[database_alias()]
    # Several statements need a transaction of our own.
    if connection.connection is not None and not before:
        try:
            outbox.insert(row, connection)
        except _CONNECTION_ERRORS:
            # Django only replaces a broken connection between requests, and a process such as `celery beat` has none.
            # So close it, and try again below. If the first INSERT has committed after all, the second has the same
            # idempotency key, and changes nothing.
            with suppress(*_CONNECTION_ERRORS):
                connection.close()
        else:
            return
    DjangoConnections().commit(row, before)


def _write_or_commit(
    row: dict[str, Any] | None, error_class: type[Exception], before: Sequence[CompanionWrite]
) -> None:
    if outbox.in_transaction():
        outbox.write(row, before)
    else:
        with _connection_errors_as(error_class):
            commit(row, before)


def _send_from_event_loop(
    row: dict[str, Any] | None, error_class: type[Exception], before: Sequence[CompanionWrite]
) -> None:
    """Send from a thread with a running event loop, in which Django refuses SQL.

    If the loop was started by `async_to_sync`, the thread that waits there may have a transaction, so the write is
    handed to that thread. Otherwise there can be no transaction, and the task is committed on a connection of our own.
    """
    future = None
    with suppress(AttributeError, RuntimeError):  # there is no such thread, or it has returned
        future = AsyncToSync.executors.current.submit(_write_or_commit, row, error_class, before)
    if future is None:
        DjangoConnections().send(row, error_class, before)
        return
    # That thread may itself be waiting for the loop that this call blocks, so the wait needs a timeout.
    is_done = bool(wait([future], _ORM_THREAD_TIMEOUT_S).done)
    if not is_done and future.cancel():
        raise error_class("the thread of the ORM is busy, so the task was not sent; use sync_to_async(task.delay)")
    future.result()


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _is_stock_backend(connection: Any) -> bool:
    """Return whether the connection is made by Django's own MySQL backend.

    Only then may we change its timeouts. Another backend can have a pool, from which the application would later get
    the connection with our timeouts.
    """
    return bool(connection.get_new_connection.__module__ == "django.db.backends.mysql.base")


def _connect_with_timeouts(connection: Any) -> None:
    options = connection.settings_dict["OPTIONS"]
    own_timeouts = {
        "connect_timeout": LOCK_TIMEOUT_S,
        "read_timeout": ANSWER_TIMEOUT_S,
        "write_timeout": ANSWER_TIMEOUT_S,
    }
    timeouts = {name: min(seconds, options.get(name) or seconds) for name, seconds in own_timeouts.items()}
    connection.settings_dict["OPTIONS"] = options | timeouts
    with connection.cursor() as cursor:
        cursor.execute(
            "SET SESSION innodb_lock_wait_timeout = %s, lock_wait_timeout = %s", [LOCK_TIMEOUT_S, LOCK_TIMEOUT_S]
        )


@contextmanager
def _connection_errors_as(error_class: type[Exception]) -> Iterator[None]:
    try:
        yield
    except _CONNECTION_ERRORS as error:
        raise error_class(f"the outbox has not confirmed the task: {error}") from error
