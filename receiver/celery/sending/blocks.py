"""Track which `with joining(session):` block the caller is in. No I/O, and no import of SQLAlchemy."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from threading import get_ident
from typing import TYPE_CHECKING, Any, Final

from receiver.receipts.deferred_tasks import is_deferring_tasks

if TYPE_CHECKING:
    from receiver.outbox.records.inserts import CompanionWrite


@dataclass(slots=True)
class BlockExit:
    """Whether a block has ended with an exception. If so, a rollback of its tasks is intended, and needs no warning.

    It is a separate object, so that `SentTask` can share it without referring to the block and its session.
    """

    has_raised: bool = False
    is_in_doubt: bool = False
    """Whether the request has failed without an exception in the block. Its tasks then need a real commit."""


@dataclass(slots=True)
class Block:
    """One `with joining(...)` block.

    An asyncio task or a thread that was started inside it has a copy of the context variables, and so can still see
    this object after the block has ended.
    """

    find_session: Callable[[], Any] | None
    """Returns the session or connection of the caller. It is None once the block has ended."""
    outer: Block | None
    is_inside_once: bool = field(default_factory=is_deferring_tasks)
    """Whether the block began inside a function with `@once(session=...)`, which holds tasks back until its commit."""
    has_sent: bool = False
    committed_ids: set[int] = field(default_factory=set)
    """The `id` of each session and connection that has committed inside the block."""
    has_warned_of_eager: bool = False
    block_exit: BlockExit = field(default_factory=BlockExit)
    cancelled_in_thread: int | None = None
    """The id of the event loop's thread if the block was cancelled. It has then only ended for that thread."""

    def has_transaction(self) -> bool:
        """Whether the session or connection has begun a transaction. False for a proxy or mock that cannot tell."""
        joined = self.find_session() if self.find_session else None
        return joined is not None and hasattr(joined, "in_transaction") and bool(joined.in_transaction())

    def end(self, *, has_raised: bool, is_cancelled: bool) -> None:
        """End the block. After a cancellation, it stays open for other threads.

        In FastAPI, an async dependency can open the block on the event loop, while the request's plain `def` view runs
        in a thread. Cancelling the request does not stop that thread. If the block ended for it too, its further tasks
        would commit at once, without the rows that they belong to.
        """
        self.block_exit.has_raised = has_raised
        if is_cancelled:
            self.cancelled_in_thread = get_ident()
            # That thread has seen no exception. So the tasks that it sends from now on get a warning if they are lost.
            self.block_exit = BlockExit(is_in_doubt=True)
        else:
            self.find_session = None


class SentTask:
    """A task that was sent in a block, with what is needed to send it or to warn if no commit follows.

    A pooled connection keeps this object, so it must not refer to the session. Statements that only serve other tasks
    have no `name`. `follows_commit` says that the task was sent after the session has committed in the block.
    """

    def __init__(
        self, name: str | None, row: dict[str, Any] | None, before: Sequence[CompanionWrite], block: Block, joined: Any
    ) -> None:
        self.name, self.row, self.before, self.block_exit = name, row, before, block.block_exit
        self.follows_commit = id(getattr(joined, "sync_session", joined)) in block.committed_ids
        self.handled_error_id = id(sys.exception())


INNERMOST: Final[ContextVar[Block | None]] = ContextVar("receiver_celery_block", default=None)


def note_commit(joined: object) -> None:
    """Note that the tasks which the caller's blocks send from now on may belong to rows that are committed."""
    block = INNERMOST.get()
    while block is not None:
        block.committed_ids.add(id(joined))
        block = block.outer


def current_block() -> Block | None:
    """Return the innermost block that has not ended for this thread, or None.

    Inside a function with `@once(session=...)`, tasks must commit with that function's own transaction. So a block that
    began outside of it does not count.
    """
    block = INNERMOST.get()
    while block is not None and (block.find_session is None or block.cancelled_in_thread == get_ident()):
        block = block.outer
    if block is None:
        return None
    is_hidden_by_once = not block.is_inside_once and is_deferring_tasks()
    return None if is_hidden_by_once else block
