"""Warn when a Celery task is lost because its session or connection was closed without a commit or a rollback.

That happens if its transaction also has uncommitted rows; `leftovers` sends the other tasks. An explicit rollback is
intended, and gets no warning.

A connection sends the event `rollback` both for `rollback()` and for `close()`. What follows tells the two apart:

- A session's explicit rollback sends `after_rollback` next, and the tasks are forgotten.
- A session's `close()` only sends `after_transaction_end`, which finds the tasks still there, and warns.
- Without a session, the pool's event `reset` says whether `close()` has ended the transaction.

Importing this module registers these three listeners for all sessions and pools.
"""

from __future__ import annotations

import logging
import sys
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session
from sqlalchemy.pool import Pool

from receiver.outbox.autocommit import has_autocommit

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sqlalchemy.orm import SessionTransaction
    from sqlalchemy.pool import ConnectionPoolEntry, PoolResetState

    from receiver.celery.sending.blocks import SentTask

_INFO_KEY: Final = "receiver.celery.sending.uncommitted"
_WARNING: Final = (
    "Not sent: %s. The session or connection of joining() ended without commit(), after a failure or with other"
    " uncommitted work. Call commit() to keep all of it, or rollback() to drop it."
)

_standard_log: Final = logging.getLogger("receiver.celery")  # a web process has the application's logging, not ours


def warn_of(tasks: Iterable[SentTask]) -> None:
    """Log the names of the tasks that `close()` has dropped.

    If an exception is being raised, or has ended the task's `joining` block, the application wants the rollback, so the
    task is not named. That does not go for a task that `follows_commit`. It may belong to the rows of that commit,
    which stay, so it is always named.
    """
    is_raising = sys.exception() is not None
    names = set()
    for task in tasks:
        is_rollback_intended = is_raising or task.block_exit.has_raised
        if task.name and (task.follows_commit or not is_rollback_intended):
            names.add(task.name)
    if names:
        _standard_log.warning(_WARNING, ", ".join(sorted(names)))


class _UncommittedTasks:
    """The tasks in the transaction of one connection.

    The event `rollback` leaves `sent` alone, and only sets `saw_rollback_event`, because it is not known yet whether
    `rollback()` or `close()` has caused it.
    """

    def __init__(self, connection: Connection) -> None:
        self.sent: list[SentTask] = []
        self.is_joined_directly = False
        self.saw_rollback_event = False
        self._savepoints: list[int] = []
        """How many tasks there were when each open savepoint began."""
        for name in ("begin", "begin_twophase", "commit", "commit_twophase"):
            event.listen(connection, name, self.forget)
        for name in ("rollback", "rollback_twophase"):
            event.listen(connection, name, self._on_rollback)
        event.listen(connection, "savepoint", self._on_savepoint)
        event.listen(connection, "release_savepoint", self._on_release)
        event.listen(connection, "rollback_savepoint", self._on_rollback_savepoint)

    def forget(self, *_: object) -> None:
        self.sent, self._savepoints, self.saw_rollback_event = [], [], False

    def warn(self) -> None:
        warn_of(self.sent)
        self.forget()

    def _on_rollback(self, *_: object) -> None:
        self.saw_rollback_event = True

    def _on_savepoint(self, *_: object) -> None:
        self._savepoints.append(len(self.sent))

    def _on_release(self, *_: object) -> None:
        del self._savepoints[-1:]

    def _on_rollback_savepoint(self, *_: object) -> None:
        # A savepoint that is not in the list began before the first task.
        count_before = self._savepoints.pop() if self._savepoints else 0
        del self.sent[count_before:]


_BY_CONNECTION: Final[WeakKeyDictionary[Connection, _UncommittedTasks]] = WeakKeyDictionary()


def watch(joined: Session | Connection, connection: Connection, task: SentTask) -> None:
    """Note that a task was just written on `connection`, which is `joined` or belongs to it."""
    if has_autocommit(connection):
        return  # the application sends its own BEGIN and COMMIT, of which SQLAlchemy knows nothing
    if connection not in _BY_CONNECTION:
        _BY_CONNECTION[connection] = _UncommittedTasks(connection)
    # The listeners below only get the session or the pool's entry, so they find the tasks in the `info` of these.
    tasks = joined.info[_INFO_KEY] = connection.info[_INFO_KEY] = _BY_CONNECTION[connection]
    tasks.sent.append(task)
    tasks.is_joined_directly = joined is connection


def tasks_on(connection: Connection) -> list[SentTask]:
    tasks = _BY_CONNECTION.get(connection)
    return [] if tasks is None or tasks.saw_rollback_event else list(tasks.sent)


def is_joined_directly(connection: Connection) -> bool:
    """Whether `joining` was given the connection itself, and not a session that uses it."""
    return connection in _BY_CONNECTION and _BY_CONNECTION[connection].is_joined_directly


def forget(connection: Connection) -> None:
    if (tasks := _BY_CONNECTION.get(connection)) is not None:
        tasks.forget()


@event.listens_for(Session, "after_rollback")
def _after_explicit_rollback(session: Session) -> None:
    """Forget the tasks after `session.rollback()`.

    The rollback of a savepoint also sends `after_rollback`. It does not set `saw_rollback_event`, so the tasks stay.
    """
    if (tasks := session.info.get(_INFO_KEY)) and tasks.saw_rollback_event:
        tasks.forget()


@event.listens_for(Session, "after_transaction_end")
def _after_transaction(session: Session, transaction: SessionTransaction) -> None:
    # A session that was bound to a connection can leave the transaction open for the owner of that connection. There
    # was no rollback then, and the tasks can still be committed.
    if transaction.parent is None and (tasks := session.info.pop(_INFO_KEY, None)) and tasks.saw_rollback_event:
        tasks.warn()


@event.listens_for(Pool, "reset")
def _on_return_to_pool(_driver: object, entry: ConnectionPoolEntry | None, state: PoolResetState) -> None:
    """`transaction_was_reset` means `close()`. A connection that was garbage-collected has sent no `rollback`."""
    tasks = entry.info.pop(_INFO_KEY, None) if entry else None
    if tasks and (state.transaction_was_reset or not tasks.saw_rollback_event):
        tasks.warn()
