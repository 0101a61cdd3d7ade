"""The block of `join` or `once` in which the application's SQLAlchemy sessions use a connection of ours.

A function of `once` can be called in either, and then shares that connection.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from sqlalchemy.orm import Session

_ACTIVE_BINDING: Final[ContextVar[SessionBinding | None]] = ContextVar("receiver_session_binding", default=None)


class SessionBinding(ABC):
    is_active = False

    @abstractmethod
    def can_cover(self, session: Session, engine: object) -> bool:
        """Whether a function of `once` that is called inside this binding can use its connection with this session."""

    @abstractmethod
    def cover(self, session: Session, source: object) -> None:
        """Let a session, which comes from the factory `source`, use the connection."""

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Be the active binding in a block, also for the asyncio tasks that it starts."""
        outer, self.is_active = _ACTIVE_BINDING.get(), True
        _ACTIVE_BINDING.set(self)
        try:
            yield
        finally:
            self.is_active = False
            _ACTIVE_BINDING.set(outer)


def active_binding() -> SessionBinding | None:
    binding = _ACTIVE_BINDING.get()
    return binding if binding is not None and binding.is_active else None
