"""Flushes a call's sessions before a statement of `execute`, `execute_later` or `fetch`, as `Session.execute` does.

Otherwise, the statement would miss the sessions' changes, and their later flush would overwrite its rows.
"""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING

from sqlalchemy.util import await_only

from receiver.core.handler.sessions.engine import QUEUED_FLUSH

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sqlalchemy.orm import Session

    from receiver.core.handler.sql.dbapi import GuardedConnection
    from receiver.core.handler.sql.queued import Queued


class Autoflush:
    """Several tasks or threads can send statements at once. One of them flushes, and the others wait for that."""

    def __init__(self, dbapi: GuardedConnection) -> None:
        self._dbapi = dbapi
        self._threads = threading.RLock()  # a listener of the flush can run a statement too
        self._tasks = asyncio.Lock()
        self._flushing_task: object = None

    def flush(self, sessions: Sequence[Session]) -> None:
        """Call this in a thread or a greenlet."""
        if not self._dbapi.on_loop:
            with self._threads:
                autoflush(sessions)
        elif any(map(has_changes, sessions)) and self._flushing_task is not asyncio.current_task():
            await_only(self._tasks.acquire())
            self._flushing_task = asyncio.current_task()
            try:
                autoflush(sessions)
            finally:
                self._flushing_task = None
                self._tasks.release()

    def flush_without_waiting(self, sessions: Sequence[Session], queued: Queued) -> None:
        """On the event loop, queue the statements of the flush. Raises NotAllowed if one of them needs its answer."""
        if not self._dbapi.on_loop:
            self.flush(sessions)
            return
        token = QUEUED_FLUSH.set((self._dbapi, queued))
        try:
            autoflush(sessions)
        finally:
            QUEUED_FLUSH.reset(token)


def has_changes(session: Session) -> bool:
    return bool(session.new or session.dirty or session.deleted)


def autoflush(sessions: Sequence[Session]) -> None:
    for session in sessions:
        if session.is_active:
            session._autoflush()  # noqa: SLF001 - unlike `flush`, it respects `no_autoflush` and a running flush
