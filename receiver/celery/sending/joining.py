"""The public `joining(session)`, which makes Celery tasks commit or roll back with a transaction of SQLAlchemy."""

from __future__ import annotations

import inspect
import logging
from asyncio import CancelledError
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session
from sqlalchemy.orm import scoped_session

from receiver.celery.sending import blocks, deferred, pools
from receiver.core.handler.current import CURRENT_CALL

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.orm import Session

F = TypeVar("F", bound=Callable[..., Any])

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
# The transport does this too, but kombu may only load it when senders are already waiting.
pools.grow_on_demand()


def joining(session: Session | Connection | AsyncSession | scoped_session[Any] | async_scoped_session[Any]) -> _Joining:
    """Let the tasks that a block or a decorated function sends commit with a session or connection of SQLAlchemy.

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
        self._block = blocks.Block(_make_session_finder(self._session), blocks.current_block())
        self._token = blocks.INNERMOST.set(self._block)

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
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
            with _Joining(self._session):
                return await function(*arguments, **options)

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
