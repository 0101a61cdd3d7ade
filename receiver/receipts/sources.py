"""Handles the argument `session` of `once`, which is the application's factory of SQLAlchemy sessions.

With a `scoped_session`, the function finds its session by itself. With a `sessionmaker` or an `async_sessionmaker`,
`once` creates the session, and passes it to the function's parameter `session`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Final

from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.util import await_only

from orbit.sdk.usercode.functions import called
from receiver.receipts import commits
from receiver.receipts.call import name_of

_PARAMETER_NAME: Final = "session"


class SessionSource:
    """A session factory, and how its sessions reach one function. Raises TypeError if the two do not fit together."""

    def __init__(self, factory: object, function: Callable[..., Any], *, defer_listeners: bool) -> None:
        if not isinstance(factory, scoped_session | sessionmaker | async_sessionmaker):
            raise TypeError(
                "once: session must be a scoped_session, a sessionmaker or an async_sessionmaker, not"
                f" {type(factory).__name__}"
            )
        self.factory: Callable[[], Any] = factory
        self.defers_listeners = defer_listeners
        self.is_scoped = isinstance(factory, scoped_session)
        self.is_async = isinstance(factory, async_sessionmaker)
        if self.is_async and not inspect.iscoroutinefunction(called(function)):
            raise TypeError(f"once: {name_of(function)} must be an async def, because it has an async_sessionmaker")
        self.signature: inspect.Signature | None = None
        """The function's signature without `session`, which is what callers see. None with a `scoped_session`."""
        self._position: int | None = None
        if not self.is_scoped:
            self._find_parameter(function)

    def extract_passed_session(
        self, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
        """Return the session that the caller has passed, or None, and the other arguments.

        A passed session counts as the caller's own open transaction, so a call that needs a receipt refuses it.
        """
        if self.is_scoped:
            return None, args, kwargs
        position = self._position
        if position is not None and position < len(args) and isinstance(args[position], Session | AsyncSession):
            return args[position], args[:position] + args[position + 1 :], kwargs
        others = dict(kwargs)
        passed = others.pop(_PARAMETER_NAME, None)
        session = passed() if isinstance(passed, scoped_session) else passed
        return session, args, others

    def call(self, function: Callable[..., Any], session: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call the function with its session.

        An async function is awaited from SQLAlchemy's greenlet.
        """
        if self._position is not None and self._position <= len(args):
            args = (*args[: self._position], session, *args[self._position :])
        elif not self.is_scoped:
            kwargs = kwargs | {_PARAMETER_NAME: session}
        with commits.attribute_commits_to(function):
            value = function(*args, **kwargs)
            return await_only(value) if self.is_async else value

    def _find_parameter(self, function: Callable[..., Any]) -> None:
        signature = inspect.signature(function)
        parameters = dict(signature.parameters)
        if _PARAMETER_NAME not in parameters:
            raise TypeError(f"once: {name_of(function)} needs a parameter named session, by which it gets its session")
        if parameters.pop(_PARAMETER_NAME).kind < inspect.Parameter.VAR_POSITIONAL:
            self._position = list(signature.parameters).index(_PARAMETER_NAME)
        self.signature = signature.replace(parameters=list(parameters.values()))
