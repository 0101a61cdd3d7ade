"""Find the block of `joining` that a sender is in. No I/O, and no import of SQLAlchemy."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final


@dataclass(slots=True)
class Block:
    """One use of `joining`. A background task has a copy of the context, in which the block outlives its end."""

    find_session: Callable[[], Any] | None
    """Returns the session or connection of the caller. It is None once the block has ended."""
    outer: Block | None
    has_sent: bool = False
    has_committed: bool = False
    has_raised: bool = False


@dataclass(frozen=True, slots=True)
class SentTask:
    """What the warning for a lost task needs to know."""

    name: str
    block: Block
    follows_commit: bool


INNERMOST: Final[ContextVar[Block | None]] = ContextVar("receiver_celery_block", default=None)


def current() -> Block | None:
    """Return the innermost block that has not ended."""
    block = INNERMOST.get()
    while block is not None and block.find_session is None:
        block = block.outer
    return block
