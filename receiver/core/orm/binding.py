"""Lets the application's SQLAlchemy sessions use a connection of ours, for `transaction.join` and for `once`.

The connection takes the place of an engine after a session has chosen that engine. So `get_bind` can be anything, and
a scoped session stays bound when `remove()` or another app context of Flask replaces it.

Importing this module registers a listener for all sessions. It does nothing while no binding is active.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session, SessionTransaction

Connect: TypeAlias = Callable[[Engine | Connection, Any], Connection]
"""SQLAlchemy's own way to begin on an engine or a connection, with the given execution options."""

_ACTIVE_BINDING: Final[ContextVar[SessionBinding | None]] = ContextVar("receiver_session_binding", default=None)


class SessionBinding(ABC):
    """Chooses the connections of all session transactions that begin while it is active."""

    is_active = False

    def connect(
        self, _transaction: SessionTransaction, default_connect: Connect, bind: Engine | Connection, options: Any, /
    ) -> Connection:
        """Return the connection that a session's transaction uses for an engine."""
        return default_connect(bind, options)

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

    def take_over(self, transaction: SessionTransaction) -> None:
        """Choose the further connections of a transaction."""
        # No event lets us choose the connection.
        default_connect = partial(SessionTransaction._connection_for_bind, transaction)  # noqa: SLF001
        vars(transaction)["_connection_for_bind"] = partial(self._connect_if_active, transaction, default_connect)

    def _connect_if_active(
        self, transaction: SessionTransaction, default_connect: Connect, bind: Engine | Connection, options: Any
    ) -> Connection:
        if not self.is_active:
            return default_connect(bind, options)
        return self.connect(transaction, default_connect, bind, options)


def active_binding() -> SessionBinding | None:
    binding = _ACTIVE_BINDING.get()
    return binding if binding is not None and binding.is_active else None


@event.listens_for(Session, "after_transaction_create")
def _on_begin(_session: Session, transaction: SessionTransaction) -> None:
    if binding := active_binding():
        binding.take_over(transaction)
