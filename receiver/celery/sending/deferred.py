"""Decide when a task that is sent inside `with joining(session):` is written to the outbox table.

- A sync session or connection writes it at once, in its transaction.
- An async session keeps it until the event `before_commit`, because `.delay()` cannot await. Listeners run in
  SQLAlchemy's greenlet, in which a statement does not block the event loop.
- In listeners of `after_commit` and `after_rollback`, a session refuses statements. A task that they send commits by
  itself, or with the enclosing transaction if only a savepoint has ended.

If a listener sends a task after our `before_commit`, it is inserted at once. But while the COMMIT is awaited, another
coroutine can send a task through the same session. That *late* task commits afterwards, in a transaction of its own.

SQLAlchemy runs each awaited call of a session in a new greenlet. So the current greenlet tells a listener from another
coroutine.

A *depth* is a number of open savepoints, and decides which tasks the rollback of a savepoint drops. Nothing here keeps
a session or a connection alive, so that a session which the application drops still frees its connection.
"""

from __future__ import annotations

import logging
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, WeakValueDictionary, ref

from greenlet import getcurrent
from sqlalchemy import Engine, event
from sqlalchemy.exc import PendingRollbackError, SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from orbit.error_numbers import DEADLOCK
from receiver.celery.sending import blocks, sessions, uncommitted
from receiver.core.handler.current import CURRENT_CALL

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from sqlalchemy import Connection
    from sqlalchemy.engine import ExceptionContext
    from sqlalchemy.orm import SessionTransaction


_standard_log: Final = logging.getLogger("receiver.celery")  # a web process has the application's logging, not ours


@dataclass(slots=True)
class _DeferredTask:
    task: blocks.SentTask
    sent_depth: int
    written_depth: int = 0


class _TransactionState:
    """The deferred tasks of a session's outermost transaction, in the order in which they were sent."""

    def __init__(self) -> None:
        self.waiting: deque[_DeferredTask] = deque()
        self.written: list[_DeferredTask] = []
        """Inserted tasks are kept because the rollback of a savepoint can undo an INSERT."""
        self.connections: WeakValueDictionary[Engine | Connection, Connection] = WeakValueDictionary()
        """The session's connection for each engine. Late tasks use it too, because the pool may have no second one."""
        self.committer: object = None
        """The greenlet that has last run our `before_commit`. What it sends after that must be written at once."""
        self.ended_by: object = None
        """The greenlet that runs the listeners after the real COMMIT or ROLLBACK, or None until then."""
        self.is_savepoint_ending = False
        self.has_begun_for_task = False
        self.is_closing = False
        self.is_writing = False
        self.failed_depth: int | None = None
        """The depth at which a write has failed, until that is rolled back."""

    def release(self, depth: int) -> None:
        """Pass the tasks of a savepoint on to the transaction around it."""
        for entry in (*self.written, *self.waiting):
            entry.sent_depth = min(entry.sent_depth, depth - 1)
            entry.written_depth = min(entry.written_depth, depth - 1)

    def roll_back(self, depth: int) -> list[_DeferredTask]:
        """Follow a rollback to the savepoint at this depth, or with 0 of everything. Return the tasks that it drops.

        A task that was sent inside the savepoint is dropped. One that was sent before it, but inserted inside it, has
        only lost its row, and waits again.
        """
        while self.written and self.written[-1].written_depth >= depth:
            self.waiting.appendleft(self.written.pop())
        dropped = [entry for entry in self.waiting if entry.sent_depth >= depth]
        self.waiting = deque(entry for entry in self.waiting if entry.sent_depth < depth)
        if self.failed_depth is not None and self.failed_depth >= depth:
            self.failed_depth = None
        return dropped

    def __del__(self) -> None:
        if self.waiting:  # a session that is only dropped sends no event
            uncommitted.warn_of(_tasks_in(self.waiting))


_BY_SESSION: Final[WeakKeyDictionary[Session, _TransactionState]] = WeakKeyDictionary()
_BY_CONNECTION: Final[WeakKeyDictionary[Connection, ref[_TransactionState]]] = WeakKeyDictionary()
"""`_on_error` needs the states by connection, because its event names no session."""
_UNCONFIRMED: Final[WeakKeyDictionary[Session, list[blocks.SentTask]]] = WeakKeyDictionary()


def send(session: Any, task: blocks.SentTask) -> None:
    """Write a task through the session, now or at its commit. Raises what the session raises."""
    if isinstance(session, AsyncSession):
        _defer(session.sync_session, task)
    elif CURRENT_CALL.get() is not None:
        # The receiver commits a result function's transaction without any event of SQLAlchemy, so there is no event to
        # wait for.
        sessions.write(session, task.row, task.before)
    elif _is_ending(session):
        _defer(session, task)
    else:
        result = sessions.write(session, task.row, task.before)
        if hasattr(result, "connection"):  # a sharded session's result names no connection
            uncommitted.watch(session, result.connection, task)


def tasks_of(session: Session) -> list[blocks.SentTask]:
    """Return the deferred tasks of a session's transaction, unless that is ending or can only be rolled back."""
    state = _find_state(session)
    if state is None or state.failed_depth is not None or _is_ending(session):
        return []
    return _tasks_in([*state.written, *state.waiting])


def take_waiting(session: Session) -> list[blocks.SentTask]:
    """Return the tasks that are not written yet. The session's commit will no longer write them."""
    if (state := _find_state(session)) is None:
        return []
    waiting, state.waiting = state.waiting, deque()
    return _tasks_in(waiting)


def forget(session: Session) -> None:
    if (state := _find_state(session)) is not None:
        state.roll_back(0)


def has_begun_for_task(session: Session) -> bool:
    return (state := _find_state(session)) is not None and state.has_begun_for_task


def note_closing(session: Session) -> None:
    if (state := _find_state(session)) is not None:
        state.is_closing = True


def is_closing(session: Session) -> bool:
    return (state := _find_state(session)) is not None and state.is_closing


def keep_unconfirmed(session: Session, tasks: Sequence[blocks.SentTask], error: BaseException) -> None:
    """Leave tasks to the session's `close()`, because nobody can catch the error with which they have failed."""
    _UNCONFIRMED.setdefault(session, []).extend(tasks)
    names = ", ".join(sorted({task.name for task in tasks if task.name}))
    _standard_log.warning(
        "The outbox has not confirmed %s: %s. Closing the session tries again.", names, type(error).__name__
    )


def has_unconfirmed(session: Session) -> bool:
    return session in _UNCONFIRMED


def commit_unconfirmed(session: Session) -> None:
    """Raises SQLAlchemy's errors. If a task has committed after all, its key keeps it from being sent twice."""
    if tasks := _UNCONFIRMED.pop(session, None):
        sessions.commit_after_transaction(session, {}, [(task.row, task.before) for task in tasks])


def _find_state(session: Any) -> _TransactionState | None:
    # A proxy of a session passes `isinstance`, but may allow no weak reference.
    return _BY_SESSION.get(session) if issubclass(type(session), Session) else None


def _is_ending(session: Any) -> bool:
    state = _find_state(session)
    return state is not None and (state.ended_by is not None or state.is_savepoint_ending)


def _defer(session: Session, task: blocks.SentTask) -> None:
    state = _state_of(session)
    # A listener of `after_commit` or `after_rollback` has no transaction left to join, so its task commits by itself.
    if state.ended_by is getcurrent():
        sessions.commit_after_transaction(session, state.connections, [(task.row, task.before)])
        return
    if state.ended_by is None and not session.in_transaction():
        if not session.autobegin:
            session.connection()  # raises SQLAlchemy's own error
        session.begin()  # this takes no connection; without it, a rollback would send no event
        state.has_begun_for_task = True
    depth = _depth_of(session.get_nested_transaction())
    if state.is_savepoint_ending:  # the task belongs to the transaction around that savepoint
        depth = max(depth - 1, 0)
    state.waiting.append(_DeferredTask(task, sent_depth=depth))
    if state.committer is getcurrent() and not state.is_savepoint_ending:
        _write_waiting(session, state)


def _write_waiting(session: Session, state: _TransactionState) -> None:
    """Write the tasks that wait, in the session's transaction.

    After an error or a cancellation, nobody knows what is written, so the transaction can only be rolled back.
    """
    if state.failed_depth is not None:
        raise PendingRollbackError("a task of joining() could not be written in this transaction: call rollback()")
    if state.is_writing:  # our statement has caused a flush, whose listener sends a task
        return
    depth = _depth_of(session.get_nested_transaction())
    state.is_writing = True
    try:
        while state.waiting:
            entry = state.waiting.popleft()
            entry.written_depth = depth
            state.written.append(entry)
            sessions.write(session, entry.task.row, entry.task.before)
    except BaseException:
        state.failed_depth = depth
        raise
    finally:
        state.is_writing = False


def _commit_late_tasks(session: Session, state: _TransactionState) -> None:
    """Commit the tasks that other coroutines have sent after `before_commit`, too late for the session's transaction.

    If an error were raised here, the application would believe that its own COMMIT had failed.
    """
    while tasks := _tasks_in(state.waiting):
        try:
            sessions.commit_after_transaction(session, state.connections, [(task.row, task.before) for task in tasks])
        except SQLAlchemyError as error:
            keep_unconfirmed(session, tasks, error)
        for _ in tasks:
            state.waiting.popleft()


def _state_of(session: Session) -> _TransactionState:
    return _BY_SESSION.get(session) or _BY_SESSION.setdefault(session, _TransactionState())


def _depth_of(transaction: SessionTransaction | None) -> int:
    return 0 if transaction is None else int(transaction.nested) + _depth_of(transaction.parent)


def _tasks_in(entries: Iterable[_DeferredTask]) -> list[blocks.SentTask]:
    return [entry.task for entry in entries]


def listen() -> None:
    """Subscribe to the events of all sessions.

    Subscribing when a `joining` block begins would be too late, because that can be in the middle of a transaction, or
    in a listener.
    """
    for name, listener in (
        ("after_begin", _after_begin),
        ("before_commit", _before_commit),
        ("after_commit", _after_commit),
        ("after_rollback", _after_rollback),
        ("after_transaction_end", _after_transaction_end),
    ):
        event.listen(Session, name, listener, insert=True)  # before those of the application, which may send tasks
    event.listen(Engine, "handle_error", _on_error)


def _after_begin(session: Session, _transaction: SessionTransaction, connection: Connection) -> None:
    state = _state_of(session)
    _BY_CONNECTION[connection] = ref(state)
    state.connections[connection.engine] = connection


def _before_commit(session: Session) -> None:
    """Write every task that waits. This event does not say whether a savepoint commits, or the whole transaction."""
    state = _state_of(session)
    state.committer = getcurrent()
    _write_waiting(session, state)


def _after_commit(session: Session) -> None:
    state = _state_of(session)
    if depth := _depth_of(session.get_nested_transaction()):
        state.release(depth)
        state.is_savepoint_ending = True
        return
    state.ended_by = getcurrent()
    blocks.note_commit(session)


def _after_rollback(session: Session) -> None:
    state = _state_of(session)
    depth = _depth_of(session.get_nested_transaction())
    state.roll_back(depth)
    if depth:
        state.is_savepoint_ending = True
    else:
        state.ended_by = getcurrent()


def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    """Commit late tasks, and warn of lost ones. This event also follows a flush, and is the only one of `close()`."""
    if (state := _BY_SESSION.get(session)) is None:
        return
    try:
        if transaction.nested:
            # After a release or a rollback, no task is left at this depth. So these were dropped by `close()`.
            uncommitted.warn_of(_tasks_in(state.roll_back(_depth_of(transaction))))
        elif state.ended_by is not None:
            _commit_late_tasks(session, state)
    finally:
        state.ended_by, state.is_savepoint_ending = None, False
        if transaction.parent is None:
            del _BY_SESSION[session]
            uncommitted.warn_of(_tasks_in(state.waiting))
            state.waiting.clear()


def _on_error(context: ExceptionContext) -> None:
    """Drop a transaction's tasks after a deadlock.

    MySQL has then rolled back the application's rows, but SQLAlchemy lets the application go on and commit.
    """
    if context.connection is None or context.original_exception.args[:1] != (DEADLOCK,):
        return
    reference = _BY_CONNECTION.get(context.connection)
    state = reference() if reference else None
    if state and state.ended_by is None:
        state.roll_back(0)
