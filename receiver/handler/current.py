"""The context variable with the running call of the user's handler, and two sets of hooks for `receiver.django`.

They are in a module of their own so that any process can check whether it is inside a handler without importing
SQLAlchemy, as a process that only submits tasks does.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from receiver.handler.transaction import CallScope

CURRENT_CALL: Final[ContextVar[CallScope | None]] = ContextVar("receiver_call", default=None)
"""The handler call to which the running code belongs. Tasks that the handler starts inherit the value."""

BEFORE_CALL_HOOKS: Final[set[Callable[[CallScope, Sequence[CallScope]], Awaitable[None]]]] = set()
"""Awaited before the user's function. `receiver.django` adds a hook that makes Django's ORM use the event's
transaction.

A hook gets the new call, and the earlier calls of the same transaction that wait for its outcome."""

BEFORE_SUBMIT_CHECKS: Final[set[Callable[[], object]]] = set()
"""Checks that run before a task's INSERT is built outside a handler. `receiver.django` adds one, which refuses the
statement inside Django's `atomic`, whose transaction it could not join."""
