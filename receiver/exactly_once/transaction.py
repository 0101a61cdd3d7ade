"""The `tx` of an `exactly_once` task. It has the members of a handler's `SyncTransaction` or `Transaction`."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Mapping
from copy import deepcopy
from functools import cached_property, partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, TypeVar

from asgiref.sync import sync_to_async
from greenlet import getcurrent
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn

from orbit.runtime.exceptions import line_among
from receiver.core.handler.checks.background_work import stack_lines
from receiver.core.handler.checks.own_sessions import OwnSessions
from receiver.core.handler.sessions.autoflush import autoflush, has_changes
from receiver.core.handler.sessions.joining import JoinBlock
from receiver.core.handler.sql.statements import Parameters, execute_statement, fetch_rows, queue_statement
from receiver.core.orm.after_commit import CommitListeners, WaitingCommit
from receiver.core.records import locks
from receiver.exactly_once.engine import TaskConnection, TaskSession
from receiver.exactly_once.joining import JoinedTask

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from sqlalchemy import Executable

    from receiver.exactly_once.link import Link

T = TypeVar("T")

_NO_PARAMETERS: Final[Mapping[str, Any]] = MappingProxyType({})
_FLUSH_FIRST: Final = "execute_later() cannot wait for a session's flush: await the flush first, or use execute()"
_NOT_AWAITED: Final = "a method of `tx` was called without await"
_AT_RETURN: Final = "the end of the task"


class TaskTransaction:
    """The `tx` of a plain function."""

    def __init__(self, link: Link, on_commit: Callable[[WaitingCommit], object]) -> None:
        """`on_commit` gets each commit of a session whose listeners wait for the real one."""
        self._link = link
        self._joined_listeners = CommitListeners(on_commit, link.fail_with)
        self._own_listeners = CommitListeners(on_commit, link.fail_with)
        self.connection = TaskConnection(link)
        self._own_sessions = OwnSessions(link.application, _find_user_line)
        self._call = JoinedTask(link, self.connection.engine, self._joined_listeners, self._own_sessions)

    @cached_property
    def session(self) -> Session:
        return TaskSession(self.connection)

    def execute(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> int:
        autoflush(self._sessions)
        return execute_statement(self.connection, statement, parameters)

    def execute_later(
        self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS, *, must_match: bool = False
    ) -> None:
        """Run the statement at once, because a task has no batch that could share its round trip."""
        autoflush(self._sessions)
        self._link.queue(self._as_queued(statement, parameters, must_match=must_match))
        self._link.send_queued()

    def fetch(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> list[tuple[Any, ...]]:
        autoflush(self._sessions)
        return fetch_rows(self.connection, statement, parameters)

    def lock(self, name: str, *more: str) -> None:
        self.connection.exec_driver_sql(locks.lock_rows(locks.rows_of(name, *more)))

    def join(self, factory: Callable[[], T], *, defer_listeners: bool = True) -> JoinBlock[T]:
        return JoinBlock(self._call, factory, defer_listeners=defer_listeners)

    def _finish(self) -> None:
        """Write what the function has left, when it has returned."""
        self._link.send_queued()
        if "session" in vars(self):
            self._own_listeners.watch(self.session)
            Session.commit(self.session)  # this flushes and calls the listeners, but sends no COMMIT
            self.session.expunge_all()

    def _refuse_unwritten(self) -> None:
        if reason := self._own_sessions.refusal:
            self._link.refuse(reason)

    def _release(self) -> None:
        self._joined_listeners.release()
        self._own_listeners.release()

    def _as_queued(
        self, statement: str | Executable, parameters: Parameters, *, must_match: bool
    ) -> Callable[[], object]:
        return partial(queue_statement, self.connection, statement, parameters, None, must_match=must_match)

    @property
    def _sessions(self) -> list[Session]:
        own = [self.session] if "session" in vars(self) else []
        return own + [session for join in self._call.joins for session in join.sessions]


# ruff: noqa: SLF001 - the two classes hide these members from users, but not from each other


class AsyncTaskTransaction:
    """The `tx` of an async function. A cancellation rolls the task back, once its running statement has ended."""

    def __init__(self, blocking: TaskTransaction) -> None:
        self._blocking, self._link = blocking, blocking._link
        self._unstarted: list[Coroutine[Any, Any, Any]] = []

    @cached_property
    def connection(self) -> AsyncConnection:
        return AsyncConnection(AsyncEngine(self._blocking.connection.engine), self._blocking.connection)

    @cached_property
    def session(self) -> AsyncSession:
        return AsyncSession(sync_session_class=lambda **_: self._blocking.session)  # type: ignore[arg-type]

    def execute(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> Coroutine[Any, Any, int]:
        return self._spawn(partial(self._blocking.execute, statement, parameters))

    def execute_later(
        self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS, *, must_match: bool = False
    ) -> None:
        if any(map(has_changes, self._blocking._sessions)):
            self._link.refuse(_FLUSH_FIRST)
        copied = dict(parameters) if isinstance(parameters, Mapping) else list(parameters)
        self._link.queue(self._blocking._as_queued(statement, deepcopy(copied), must_match=must_match))

    def fetch(
        self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS
    ) -> Coroutine[Any, Any, list[tuple[Any, ...]]]:
        return self._spawn(partial(self._blocking.fetch, statement, parameters))

    def lock(self, name: str, *more: str) -> Coroutine[Any, Any, None]:
        return self._spawn(partial(self._blocking.lock, name, *more))

    def join(self, factory: Callable[[], T], *, defer_listeners: bool = True) -> JoinBlock[T]:
        return self._blocking.join(factory, defer_listeners=defer_listeners)

    def _spawn(self, function: Callable[[], T]) -> Coroutine[Any, Any, T]:
        self._unstarted = [*filter(_is_unstarted, self._unstarted), coroutine := greenlet_spawn(function)]
        return coroutine

    def _refuse_unawaited(self) -> None:
        if unawaited := list(filter(_is_unstarted, self._unstarted)):
            for coroutine in unawaited:
                coroutine.close()
            self._link.refuse(_NOT_AWAITED)


def _is_unstarted(coroutine: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED


def _find_user_line() -> str:
    """An async session is closed in a greenlet, whose stack lacks the caller."""
    of_parent = stack_lines(getattr(getcurrent().parent, "gr_frame", None))
    return line_among([*of_parent, *stack_lines(sys._getframe())])


def call_with_tx(tx: TaskTransaction, call: Callable[[Any], T]) -> T:
    """Call a plain function, and write what it has left."""
    with tx._own_sessions as sessions:
        value = call(tx)
        tx._finish()
        for session in sessions.find_changed():
            sessions.examine(session, _AT_RETURN)
    tx._refuse_unwritten()
    return value


async def await_with_tx(tx: TaskTransaction, call: Callable[[Any], Any]) -> Any:
    """The same for an async function. Safe to cancel."""
    async_tx = AsyncTaskTransaction(tx)
    with tx._own_sessions as sessions:
        value = await call(async_tx)
        async_tx._refuse_unawaited()
        await greenlet_spawn(tx._link.run, tx._finish)
        for session in sessions.find_changed():
            examine = partial(sessions.examine, session, _AT_RETURN)
            await (greenlet_spawn(examine) if sessions.needs_event_loop(session) else sync_to_async(examine)())
    tx._refuse_unwritten()
    return value
