"""Write a task in the transaction that its sender has open, or else commit it at once."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from kombu.exceptions import OperationalError

from orbit.runtime.extras import load
from receiver.django.installed import is_configured
from receiver.handler.current import CURRENT
from receiver.outbox.insert import by_payload
from receiver.outbox.request import row_of

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.orm import Session

    from receiver.celery.messages import Submission

_SESSION: Final[ContextVar[Any]] = ContextVar("receiver_celery_session", default=None)
_RUNNING: Final[ContextVar[tuple[Mapping[str, Any], list[Any]] | None]] = ContextVar(
    "receiver_celery_run", default=None
)
_NESTING: Final = "replaced_task_nesting"
_ON_LOOP: Final = (
    "in an async result function, send a task with `await asyncio.to_thread(task.delay, ...)`, or use a plain def"
)


@contextmanager
def joining(session: Session | Connection) -> Iterator[None]:
    """Let the tasks that this block sends commit with a session or connection of SQLAlchemy."""
    if inspect.iscoroutinefunction(session.execute):
        raise TypeError("joining() needs a blocking session: use it in a function for `await session.run_sync(...)`")
    token = _SESSION.set(session)
    try:
        yield
    finally:
        _SESSION.reset(token)


@contextmanager
def holding_successors(headers: Mapping[str, Any]) -> Iterator[None]:
    """Keep the retry or the replacement of a running task until the block ends, and then commit it.

    Celery sends it, and then raises an exception. That would roll it back if it had joined the task's transaction.
    """
    held: list[Submission] = []
    token = _RUNNING.set((headers, held))
    try:
        yield
    finally:
        _RUNNING.reset(token)
    for one in held:
        write(one)


def send(headers: Mapping[str, Any], task: Submission) -> None:
    """Write the task of a message, unless it is a successor of the running task."""
    own, held = _RUNNING.get() or (None, [])
    if own and (headers["id"] == own["id"] or (headers.get(_NESTING) or 0) > (own.get(_NESTING) or 0)):
        held.append(task)
    else:
        write(task)


def write(task: Submission) -> None:
    """Raises InvalidRequest, the database's error inside a transaction, and kombu's OperationalError outside of one."""
    call, session = CURRENT.get(), _SESSION.get()
    if call is not None and call.dbapi.on_loop and session is None:
        raise TypeError(_ON_LOOP)  # the statement would wait for the loop that it blocks
    if session is None and is_configured():
        row = by_payload(load("receiver.django.outbox:row_in_project")(*task), task.key)
        load("receiver.django.sending:send")(row, OperationalError)
        return
    row = by_payload(row_of(*task), task.key)
    if session is None and call is None:
        load("receiver.outbox.alone:commit")(row, OperationalError)
    else:
        (session or call.sync_transaction).execute(load("receiver.outbox.statement:statement_of")(row))  # type: ignore[union-attr]
