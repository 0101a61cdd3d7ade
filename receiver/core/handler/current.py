"""The context variable with the running call of the user's handler, and the hooks for `receiver.django`.

This module does not import SQLAlchemy, so a process that only submits tasks can check whether it is inside a handler
without loading that library.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from receiver.core.handler.scope import CallScope

CURRENT_CALL: Final[ContextVar[CallScope | None]] = ContextVar("receiver_call", default=None)
"""The handler call to which the running code belongs. Asyncio tasks that the handler starts inherit the value."""

BEFORE_CALL_HOOKS: Final[set[Callable[[CallScope, Sequence[CallScope]], Awaitable[None]]]] = set()
"""Awaited before the user's function.

A hook gets the new call, and those earlier calls of the same transaction that have callbacks for its outcome. There
are some if a call is repeated in place, or if `receiver reprocess` runs the events of one subject.
"""

AFTER_CALL_HOOKS: Final[set[Callable[[CallScope], Awaitable[None]]]] = set()
"""Awaited after the user's function has returned, while the call can still send statements."""

BEFORE_SUBMIT_CHECKS: Final[set[Callable[[], object]]] = set()
"""Checks that run when `outbox.task` builds a task's INSERT outside a handler. `receiver.django` adds one that raises
inside Django's `atomic`, because that INSERT is for SQLAlchemy, and would not be part of Django's transaction."""
