"""The public `joining(session)`, which makes Celery tasks commit or roll back with a transaction of SQLAlchemy."""

from __future__ import annotations

import inspect
import logging
import sys
from asyncio import CancelledError
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session
from sqlalchemy.orm import scoped_session

from receiver.celery.sending import blocks, deferred, dependencies, leftovers, pools
from receiver.core.handler.current import CURRENT_CALL

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.orm import Session

F = TypeVar("F", bound=Callable[..., Any])

_PLAIN_DEPENDENCY_MESSAGE: Final = (
    "a view cannot see joining() around the `yield` of a plain `def` dependency, so its tasks would commit at once,"
    " even if the request fails. Use joining() in an `async def` dependency, which also serves plain views and blocking"
    " sessions."
)
_DIFFERENT_CONTEXTS_MESSAGE: Final = (
    "joining() began and ended in different contexts, as in a plain `def` dependency of FastAPI. The view could not"
    " join the session, so any task that it has sent was committed at once. Use joining() in an `async def`"
    " dependency, which also serves plain views and blocking sessions."
)
_USE_RUN_SYNC: Final = (
    "joining() takes no AsyncConnection, and no AsyncSession in a result function: use it in a function for"
    " `await session.run_sync(...)`"
)

_standard_log: Final = logging.getLogger("receiver.celery")  # a web process has the application's logging, not ours

deferred.listen()
leftovers.install()
# The transport does this too, but kombu may only load it when senders are already waiting.
pools.grow_on_demand()


def joining(session: Session | Connection | AsyncSession | scoped_session[Any] | async_scoped_session[Any]) -> _Joining:
    """Let the tasks that a block or a decorated function sends commit with a session or connection of SQLAlchemy.

    Tasks that no commit follows are sent when the session closes, unless it has other uncommitted writes, or ends by an
    exception. If they were sent after a commit in the block, they are sent as soon as the block ends.

    With an async session, sending does no I/O: the session's next commit writes the tasks, and fails if it cannot.
    """
    return _Joining(session)


class _Joining:
    """The context manager and decorator that `joining` returns.

    A decorator from `contextmanager` would end the block of an async function before that function runs.
    """

    def __init__(self, session: Any) -> None:
        self._session = session

    def __enter__(self) -> None:
        if dependencies.outlives_its_context(sys._getframe(1)):  # noqa: SLF001 - documented
            raise TypeError(_PLAIN_DEPENDENCY_MESSAGE)
        self._block = blocks.Block(_make_session_finder(self._session), blocks.current_block())
        self._token = blocks.INNERMOST.set(self._block)
        if CURRENT_CALL.get() is None:
            leftovers.follow_commits(self._session)

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        try:
            if error_type is None and self._block.has_sent:
                leftovers.follow_flask_request(self._block.block_exit)
                leftovers.send_at_end_of_block(self._session_after_commit())
        except BaseException as error:
            error_type = type(error)
            raise
        finally:
            self._end(error_type)

    def _session_after_commit(self) -> object:
        """Return the block's session if it may have tasks that follow a commit, and otherwise None."""
        block = self._block
        if not (block.has_sent and block.committed_ids and block.find_session):
            return None
        # In a result function and in `once`, the real transaction is not the session's to end.
        if block.is_inside_once or CURRENT_CALL.get() is not None:
            return None
        with suppress(RuntimeError):  # the session's scope, such as Flask's app context, has ended inside the block
            return block.find_session()
        return None

    def _end(self, error_type: type[BaseException] | None) -> None:
        self._block.end(has_raised=error_type is not None, is_cancelled=error_type is CancelledError)
        try:
            blocks.INNERMOST.reset(self._token)
        except ValueError:
            # `reset` fails if the block ends in another context than it began in. If no task was sent through the
            # block, the view probably could not see it, and has committed its tasks at once. That is only logged,
            # because an exception would roll back the request's rows although their tasks are committed. GeneratorExit
            # is no such mistake: it only closes a generator that was abandoned inside the block.
            if not self._block.has_sent and error_type is not GeneratorExit:
                _standard_log.error(_DIFFERENT_CONTEXTS_MESSAGE)

    def __call__(self, function: F) -> F:
        @wraps(function)
        def call(*arguments: Any, **options: Any) -> Any:
            with _Joining(self._session):
                return function(*arguments, **options)

        @wraps(function)
        async def call_async(*arguments: Any, **options: Any) -> Any:
            joining = _Joining(self._session)
            with joining:
                value = await function(*arguments, **options)
                if isinstance(session := joining._session_after_commit(), AsyncSession):
                    await session.run_sync(leftovers.send_at_end_of_block)
                return value

        return cast("F", call_async if inspect.iscoroutinefunction(function) else call)


def _make_session_finder(session: Any) -> Callable[[], Any]:
    """Return a function that gives the session to write with. For a scoped session, that depends on the caller."""
    # `.delay()` cannot await. So an async session is only accepted if the write can be deferred to its next commit,
    # which is not possible in a result function, or for an AsyncConnection.
    can_defer = isinstance(session, AsyncSession | async_scoped_session) and CURRENT_CALL.get() is None
    if inspect.iscoroutinefunction(session.execute) and not can_defer:
        raise TypeError(_USE_RUN_SYNC)
    if isinstance(session, async_scoped_session):
        return partial(_session_in_scope, session, session())
    return session if isinstance(session, scoped_session) else lambda: session


def _session_in_scope(scoped: async_scoped_session[AsyncSession], block_session: AsyncSession) -> AsyncSession:
    """Return the caller's own session, or else the one with which the block began.

    A thread or a child task that has no session uses that of the block, because nobody would commit a new one.
    """
    with suppress(RuntimeError):  # the usual scope is `current_task`, which raises this in a thread
        if scoped.registry.has():
            return scoped()
    return block_session
