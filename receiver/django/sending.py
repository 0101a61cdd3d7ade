"""Write a task in Django's open transaction, or else commit it at once, for a caller that cannot await."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from typing import Any, Final

from asgiref.sync import AsyncToSync
from django.db import InterfaceError, OperationalError, connections

from receiver.django import outbox
from receiver.django.installed import alias

_BUSY_S: Final = 10


def send(row: dict[str, Any], failure: type[Exception]) -> None:
    """Raises Django's errors. Without a transaction, a lost connection raises `failure`; the task may be there."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        _beside_loop(row, failure)
        return
    _write(row, failure)


def _write(row: dict[str, Any], failure: type[Exception]) -> None:
    connection = connections[alias()]
    if connection.in_atomic_block or (connection.connection is not None and not connection.autocommit):
        outbox.write(row)
        return
    # Nobody replaces the connection of a process without requests, such as `celery beat`. The second try has the same
    # key, so it also settles an INSERT that got no answer.
    for last in (False, True):
        try:
            outbox.write(row, alone=True)
        except (InterfaceError, OperationalError) as error:
            with suppress(InterfaceError, OperationalError):
                connection.close()
            if last:
                raise failure(f"the outbox has not confirmed the task: {error}") from error
        else:
            return


def _beside_loop(row: dict[str, Any], failure: type[Exception]) -> None:
    """Django refuses SQL in the loop's thread. Only a thread that waits in `async_to_sync` can have a transaction."""
    job = None
    with suppress(AttributeError, RuntimeError):  # there is no such thread, or it has returned
        job = AsyncToSync.executors.current.submit(_write, row, failure)
    if job is not None:
        if not wait([job], _BUSY_S).done and job.cancel():  # that thread may be waiting for the loop that this blocks
            raise failure("the thread of the ORM is busy, so the task was not sent; use sync_to_async(task.delay)")
        job.result()
        return
    with ThreadPoolExecutor(1) as thread:
        job = thread.submit(_write, row, failure)
        thread.submit(connections.close_all)
    job.result()
