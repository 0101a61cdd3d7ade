"""The waiting commands of one kind, and the choice of those that form the next batch."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, Final, Generic, TypeAlias, TypeVar

from orbit.mysql.errors import BUDGET_SPENT, Kind, NotCommitted, Stage

_ENOUGH: Final = 8
"""So many commands do not wait for more. It is better then if one batch is committed while the others are answered."""
_QUIET_TURNS: Final = 4
"""A command needs a few turns of the event loop from the socket to its batch."""

C = TypeVar("C")
V = TypeVar("V")

Alone: TypeAlias = Callable[[float, Exception | None], Awaitable[V]]
"""Decides one command without the others, in so many seconds; the exception is what its batch failed with, if it had
one."""


@dataclass(slots=True, eq=False)
class QueuedCommand(Generic[C, V]):
    """One waiting command. `deadline` and `since` are times of the loop's clock.

    `linger_s`: how long it can afford to wait for others.
    """

    command: C
    keys: tuple[Hashable, ...]
    size: int
    since: float
    deadline: float
    verdict: asyncio.Future[V]
    alone: Alone[V] | None
    linger_s: float = 0.0
    patience_s: float = 0.0
    begun: bool = False


@dataclass(slots=True)
class CommandQueue:
    """The commands of one kind and scope: those that wait, and the keys of those in progress."""

    waiting: deque[QueuedCommand[Any, Any]] = field(default_factory=deque)
    busy: set[Hashable] = field(default_factory=set)
    turn: asyncio.Task[None] | None = None
    """The task that takes the next batch."""
    under_way: int = 0
    committing: bool = False
    """That task is waiting for a transaction."""
    _joined: asyncio.Future[bool] | None = None
    """Gets a result when another command joins."""

    def join(self, waiting: QueuedCommand[Any, Any]) -> None:
        """Add a command."""
        self.waiting.append(waiting)
        if self._joined is not None and not self._joined.done():
            self._joined.set_result(True)

    def pass_on(self) -> None:
        """Let another task take the next batch, while the last one is still being committed."""
        self.turn, self.committing = None, False

    @property
    def blocked(self) -> bool:
        """Whether all waiting commands must wait for one in progress, or for one that waits itself."""
        held = set(self.busy)
        for queued in self.waiting:
            if queued.verdict.done() or held.isdisjoint(queued.keys):
                return False
            held.update(queued.keys)
        return bool(self.waiting)

    async def gather(self, most: int) -> None:
        """Let other commands join, until there are `most`. Safe to cancel.

        These are commands that this process has already received, and those that arrive while the others linger.
        """
        await self._let_join(most)
        while await self._another_joins(most):
            await self._let_join(most)

    async def _let_join(self, most: int) -> None:
        """Wait until no command has joined for some turns of the event loop, which still has to read and check them."""
        seen = quiet = 0
        while quiet < _QUIET_TURNS and len(self.waiting) < most:
            quiet = 0 if len(self.waiting) > seen else quiet + 1
            seen = len(self.waiting)
            await asyncio.sleep(0)

    async def _another_joins(self, most: int) -> bool:
        """Wait for another command, if all that wait can afford it. Return whether it has come."""
        loop = asyncio.get_running_loop()
        pause_s = self._linger_s(loop.time())
        if pause_s <= 0 or len(self.waiting) >= most:
            return False
        self._joined = joined = loop.create_future()
        timer = loop.call_later(pause_s, _nobody, joined)
        try:
            came: bool = await joined
        finally:
            timer.cancel()
            self._joined = None
        return came

    def _linger_s(self, now: float) -> float:
        """Return how much longer all waiting commands can afford to wait."""
        if len(self.waiting) >= _ENOUGH:
            return 0.0
        return min((queued.since + queued.linger_s - now for queued in self.waiting), default=0.0)

    def next(self, most: int, size_bytes: int) -> list[QueuedCommand[Any, Any]]:
        """Remove the next batch from the waiting commands, and return it, oldest first."""
        now = asyncio.get_running_loop().time()
        batch: list[QueuedCommand[Any, Any]] = []
        passed: deque[QueuedCommand[Any, Any]] = deque()
        held = set(self.busy)
        size = 0
        while self.waiting and len(batch) < most:
            queued = self.waiting.popleft()
            if queued.verdict.done():
                continue  # its caller was cancelled
            if queued.deadline <= now:
                queued.verdict.set_exception(NotCommitted(None, Kind.RETRY, Stage.OPENING, BUDGET_SPENT))
                continue
            if batch and size + queued.size > size_bytes:
                self.waiting.appendleft(queued)
                break
            if held.isdisjoint(queued.keys):
                queued.begun = True
                batch.append(queued)
                size += queued.size
            else:
                passed.append(queued)
            # If a command was skipped, later commands with the same key must also wait, to keep their order.
            held.update(queued.keys)
        self.waiting.extendleft(reversed(passed))
        for queued in batch:
            self.busy.update(queued.keys)
        return batch


def _nobody(joined: asyncio.Future[bool]) -> None:
    if not joined.done():
        joined.set_result(False)
