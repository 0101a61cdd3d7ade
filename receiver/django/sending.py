"""Write a task in Django's open transaction, or else commit it at once, for a caller that cannot await.

A task that commits by itself never opens the application's connection. If it is sent while Django loads, a server that
forks afterwards would give that connection to all its workers, and they would read each other's answers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Final

from asgiref.sync import AsyncToSync
from django.db import Error, InterfaceError, OperationalError, connections

from receiver.django import outbox
from receiver.django.installed import alias
from receiver.outbox.idle import ANSWER_S, LOCK_S, insert_alone, read_alone, transaction_on
from receiver.outbox.insert import Write
from receiver.outbox.outages import NoPrimary, is_waiting
from receiver.records.outbox.errors import outbox_advice

_BUSY_S: Final = 10
_LOST: Final = (InterfaceError, OperationalError)


def send(row: dict[str, Any] | None, failure: type[Exception], before: Sequence[Write] = ()) -> None:
    """Raises Django's errors. Without a transaction, a lost connection raises `failure`; the task may be there."""
    if _on_loop():
        _beside_loop(row, failure, before)
    else:
        _write(row, failure, before)


def send_alone(row: dict[str, Any] | None, failure: type[Exception], before: Sequence[Write] = ()) -> None:
    """Commit a task on a connection of our own, even if the caller has a transaction. Raises as `send` does."""
    with _unconfirmed_as(failure):
        if _on_loop():
            with ThreadPoolExecutor(1) as thread:
                thread.submit(_commit_on_own_connection, row, before).result()
        else:
            _commit_on_own_connection(row, before)


def commit(row: dict[str, Any] | None, before: Sequence[Write] = ()) -> None:
    """Commit a task for a caller that has no transaction. Raises Django's errors; the task may then be there."""
    connection = connections[alias()]
    if connection.connection is not None and not before:  # several statements need a transaction of our own
        try:
            outbox.insert(row, connection)
        except _LOST:
            # Nobody replaces the connection of a process without requests, such as `celery beat`. The next try has the
            # same key, so it also settles an INSERT that got no answer.
            with suppress(*_LOST):
                connection.close()
        else:
            return
    _commit_on_own_connection(row, before)


def fetch_alone(query: str, values: Mapping[str, Any], failure: type[Exception]) -> list[tuple[Any, ...]]:
    """Return the rows of a query, read on a connection of our own. Raises `failure` after an error of the database."""
    read = partial(read_alone, _database(), _connect, (query, values), _LOST, needs_primary=is_waiting())
    try:
        if _on_loop():
            with ThreadPoolExecutor(1) as thread:
                return thread.submit(read).result()
        return read()
    except (Error, NoPrimary) as error:
        raise failure(outbox_advice(error) or str(error)) from error


def _write(row: dict[str, Any] | None, failure: type[Exception], before: Sequence[Write]) -> None:
    if outbox.in_transaction():
        outbox.write(row, before)
    else:
        with _unconfirmed_as(failure):
            commit(row, before)


def _beside_loop(row: dict[str, Any] | None, failure: type[Exception], before: Sequence[Write]) -> None:
    """Only a thread that waits in `async_to_sync` can have a transaction."""
    job = None
    with suppress(AttributeError, RuntimeError):  # there is no such thread, or it has returned
        job = AsyncToSync.executors.current.submit(_write, row, failure, before)
    if job is None:
        send_alone(row, failure, before)
        return
    if not wait([job], _BUSY_S).done and job.cancel():  # that thread may be waiting for the loop that this blocks
        raise failure("the thread of the ORM is busy, so the task was not sent; use sync_to_async(task.delay)")
    job.result()


def _on_loop() -> bool:
    """Return whether this thread runs an event loop. Django refuses SQL there."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _commit_on_own_connection(row: dict[str, Any] | None, before: Sequence[Write]) -> None:
    def insert(connection: Any) -> None:
        with transaction_on(connection) if len(before) + (row is not None) > 1 else nullcontext():
            outbox.insert(row, connection, before)

    insert_alone(_database(), _connect, insert, _LOST)


def _database() -> tuple[object, ...]:
    settings = connections.settings[alias()]
    return tuple(settings[name] for name in ("HOST", "PORT", "USER", "NAME"))  # Django's tests change the name


def _connect() -> Any:
    connection = connections.create_connection(alias())
    connection.settings_dict = connection.settings_dict | {"AUTOCOMMIT": True}
    connection.inc_thread_sharing()  # one thread after the other borrows it
    if _is_plain(connection):
        _set_deadlines(connection)
    return connection


def _is_plain(connection: Any) -> bool:
    """Whether Django itself calls the driver. A backend with a pool would pass our deadlines on to the application."""
    return bool(connection.get_new_connection.__module__ == "django.db.backends.mysql.base")


def _set_deadlines(connection: Any) -> None:
    """Open the connection with our deadlines, or with the application's if those are shorter."""
    options = connection.settings_dict["OPTIONS"]
    ours = {"connect_timeout": LOCK_S, "read_timeout": ANSWER_S, "write_timeout": ANSWER_S}
    deadlines = {name: min(seconds, options.get(name) or seconds) for name, seconds in ours.items()}
    connection.settings_dict["OPTIONS"] = options | deadlines
    with connection.cursor() as cursor:
        cursor.execute("SET SESSION innodb_lock_wait_timeout = %s, lock_wait_timeout = %s", [LOCK_S, LOCK_S])


@contextmanager
def _unconfirmed_as(failure: type[Exception]) -> Iterator[None]:
    try:
        yield
    except _LOST as error:
        raise failure(f"the outbox has not confirmed the task: {error}") from error
