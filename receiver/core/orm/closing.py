"""Sees each session of the application before and after it is closed, for which SQLAlchemy has no event."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import wraps
from typing import Any, Final

from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session


class CloseObserver:
    """`error` is the exception that is being handled, which may be why the session is closed.

    An async session closes its blocking one in a greenlet, and perhaps in another asyncio task. Neither sees that
    exception, so the methods for async sessions come in addition.
    """

    def before_close(self, session: Session, error: BaseException | None) -> None: ...

    def after_close(self, session: Session) -> None: ...

    def before_async_close(self, session: Session, error: BaseException | None) -> None: ...

    async def after_async_close(self, session: Session) -> None: ...


_observers: Final[list[CloseObserver]] = []


def observe_closing(observer: CloseObserver) -> None:
    if not _observers:
        for owner, name, wrap in (
            (Session, "close", _wrap_close),
            (AsyncSession, "close", _wrap_async_close),
            (AsyncSession, "__aexit__", _wrap_async_close),
        ):
            setattr(owner, name, wrap(getattr(owner, name)))
    _observers.append(observer)


def _wrap_close(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def close(self: Session) -> None:
        try:
            for observer in _observers:
                observer.before_close(self, sys.exception())
        finally:
            original(self)
        for observer in _observers:
            observer.after_close(self)

    return close


def _wrap_async_close(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    async def close(self: AsyncSession, *exit_arguments: Any) -> None:
        """Safe to cancel, like the original."""
        for observer in _observers:
            observer.before_async_close(self.sync_session, exit_arguments[1] if exit_arguments else sys.exception())
        await original(self, *exit_arguments)
        for observer in _observers:
            await observer.after_async_close(self.sync_session)

    return close
