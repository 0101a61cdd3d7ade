"""Find the block of `joining` that a sender is in. No I/O, and no import of SQLAlchemy."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from threading import get_ident
from typing import Any, Final

from receiver.receipts.deferred_tasks import is_deferring_tasks


@dataclass(slots=True)
class BlockExit:
    """How a block has ended."""

    has_raised: bool = False


@dataclass(slots=True)
class Block:
    """One use of `joining`. A background task has a copy of the context, in which the block outlives its end."""

    find_session: Callable[[], Any] | None
    """Returns the session or connection of the caller. It is None once the block has ended."""
    outer: Block | None
    is_inside_once: bool = field(default_factory=is_deferring_tasks)
    has_sent: bool = False
    has_committed: bool = False
    has_warned_of_eager: bool = False
    block_exit: BlockExit = field(default_factory=BlockExit)
    cancelled_in_thread: int | None = None
    """The thread of the event loop, if the block was cancelled. It has then only ended for that thread."""

    def has_transaction(self) -> bool:
        """Whether the session or connection has begun a transaction. A stand-in for one may not be able to tell."""
        joined = self.find_session() if self.find_session else None
        return joined is not None and hasattr(joined, "in_transaction") and bool(joined.in_transaction())

    def end(self, *, has_raised: bool, is_cancelled: bool) -> None:
        """A cancellation does not stop the thread of a plain view, whose tasks must not commit without its rows."""
        self.block_exit.has_raised = has_raised
        if is_cancelled:
            self.cancelled_in_thread = get_ident()
            self.block_exit = BlockExit()  # that thread has got no exception, so a warning names what it loses
        else:
            self.find_session = None


class SentTask:
    """What the warning for a lost task needs. A pooled connection keeps this, so it must not refer to the session."""

    def __init__(self, name: str, block: Block, follows_commit: bool) -> None:
        self.name, self.block_exit, self.follows_commit = name, block.block_exit, follows_commit


INNERMOST: Final[ContextVar[Block | None]] = ContextVar("receiver_celery_block", default=None)


def current_block() -> Block | None:
    """Return the innermost block that has not ended. `once(session=...)` hides the blocks around it."""
    block = INNERMOST.get()
    while block is not None and (block.find_session is None or block.cancelled_in_thread == get_ident()):
        block = block.outer
    return block if block is not None and (block.is_inside_once or not is_deferring_tasks()) else None
