"""Warn if a Celery task with `exactly_once=True` leaves unflushed changes in a session of the application's own.

Some applications commit their SQLAlchemy session in a hook such as `after_return`, which Celery calls in the task's
thread. With `exactly_once`, the hooks run in an announcement after the commit. They find another session there, so
those changes would be lost silently.

Importing this module registers two listeners for all sessions, which only act in `watching`.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from logging import getLogger
from typing import Any, Final
from weakref import WeakSet

from sqlalchemy import event
from sqlalchemy.orm import Session

from receiver.core.handler.current import CURRENT_CALL
from receiver.core.handler.function import UserFunction
from receiver.core.handler.mistakes import Mistake, MistakeKind

_ADVICE: Final = (
    "has left changes in a session of its own, which no hook can commit, because with exactly_once hooks run in a"
    " later task: replace the option with @once(session=...), commit the session inside `with tx.join(Session)`, or"
    " roll the changes back"
)

_standard_log: Final = getLogger("receiver.celery")
_TRACKER: Final[ContextVar[SessionTracker | None]] = ContextVar("receiver_celery_sessions", default=None)


class SessionTracker:
    """The sessions that a task has `used`, and those whose changes were `unwritten` when it returned, and still are."""

    def __init__(self) -> None:
        self.used: WeakSet[Session] = WeakSet()
        self.unwritten: set[Session] = set()

    def note_return(self) -> None:
        """Note which sessions have changes when the task's function returns.

        This cannot be left to `report_unwritten`. Before that, Celery sends the signal `task_postrun`, whose argument
        `state` does not say SUCCESS here. A listener that commits only after a success may then discard the changes.
        """
        if self._sessions_with_changes():
            # A session that the task has dropped needs no warning, because no hook could have committed it. But a
            # reference cycle keeps it in `used` until the garbage is collected.
            gc.collect()
            self.unwritten = self._sessions_with_changes()

    def report_unwritten(self, task: Any, *, has_hooks: bool) -> None:
        """Log a warning about the changes, and report a `Mistake` if a hook of the task might have committed them.

        The mistake counts as a write outside of the task's transaction, which the user can allow with
        RECEIVER_ACCEPT_OUTSIDE_WRITES. The task commits anyway, because its hook may just as well have discarded the
        changes.

        Listeners of `task_postrun` only justify the warning. They have already been called in this thread, and most
        only clean up or trace. Whether one would have committed after a success cannot be known.
        """
        if self.unwritten:
            _standard_log.warning("%s %s", task.name, _ADVICE)
        call = CURRENT_CALL.get()
        if call is None or call.mistakes.accept_outside_writes:
            return
        if has_hooks and any(map(_has_changes, self.unwritten)):
            call.report(Mistake(MistakeKind.OUTSIDE_WRITE, UserFunction(task.run).line or task.name))

    def _sessions_with_changes(self) -> set[Session]:
        call = CURRENT_CALL.get()
        changed = set()
        for session in self.used:
            is_flushed_by_receiver = call is not None and getattr(session, "dbapi", None) is call.dbapi
            if _has_changes(session) and not is_flushed_by_receiver:
                changed.add(session)
        return changed


@contextmanager
def watching() -> Iterator[SessionTracker]:
    token = _TRACKER.set(sessions := SessionTracker())
    try:
        yield sessions
    finally:
        _TRACKER.reset(token)


def _has_changes(session: Session) -> bool:
    """Whether a flush would write anything. `dirty` alone also has objects that were set to the values they had."""
    return bool(session.new or session.deleted) or any(map(session.is_modified, session.dirty))


@event.listens_for(Session, "after_transaction_create")
@event.listens_for(Session, "after_attach")
def _on_use(session: Session, _: object) -> None:
    if (sessions := _TRACKER.get()) is not None:
        sessions.used.add(session)


@event.listens_for(Session, "after_flush")
def _on_flush(session: Session, _: object) -> None:
    if (sessions := _TRACKER.get()) is not None:
        sessions.unwritten.discard(session)
