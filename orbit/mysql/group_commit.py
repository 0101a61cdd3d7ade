"""Group commit: commands that arrive during a transaction are committed together in the next one.

A durable COMMIT and a round trip take the same time for one command as for twenty. If no transaction is in progress, a
command starts at once and alone, unless its caller allows a wait (`linger_s`).

    verdict = await commits.run(decide, queue_id, command, keys=(attempt_id,), budget_s=5)

`decide(tx, queue_id, commands)` handles several commands. It returns one verdict for each of them, in order. The rules:

1. Nobody gets a verdict before the OK packet of the COMMIT that holds it.
2. To refuse a command, return an exception as its verdict, and write nothing for it. This does not affect the others.
3. If a batch of several commands fails, it is rolled back, and each command runs again alone. So one bad command cannot
   make others fail. The verdict `ALONE` requests the same for one command, for example if its row is locked.
4. If the COMMIT is unconfirmed, it is unconfirmed for all commands of the batch. Each caller handles this by itself.
5. Two commands that share a key never run at the same time. They run in the order in which they came.
6. The number of commands, their size and their earliest deadline limit a batch. The number of waiting commands is also
   limited.
7. If a batch takes long, because it waits for a lock or a slow server, the next batch starts in parallel after
   `BatchLimits.patience_s`. It starts at once if `BatchLimits.enough` commands or `enough_bytes` are waiting. Then the
   database works on one batch while this process and the clients work on the other.

This module contains nothing specific to tasks or events.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from inspect import CORO_CREATED, getcoroutinestate
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar, cast

from orbit.mysql.batch_line import Alone, CommandQueue, QueuedCommand
from orbit.mysql.errors import (
    CommitUnconfirmed,
    DatabaseError,
    Kind,
    NotCommitted,
    Stage,
    unconfirmed_behind,
)

if TYPE_CHECKING:
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

_log: Final = logging.getLogger(__name__)

C = TypeVar("C")
V = TypeVar("V")
S = TypeVar("S", bound=Hashable)


class GoesAlone(Enum):
    """The type of `ALONE`."""

    ALONE = "alone"


ALONE: Final = GoesAlone.ALONE
"""The verdict for a command that must run again alone."""

Work: TypeAlias = Callable[["Transaction", S, Sequence[C]], Awaitable[Sequence[V | Exception | GoesAlone]]]
"""Handles several commands in one transaction. It may run several times, but is committed at most once."""


@dataclass(frozen=True, slots=True)
class BatchLimits:
    """The limits of one batch, and of all waiting commands."""

    commands: int = 64
    size_bytes: int = 1024 * 1024
    """A quarter of the smallest accepted max_allowed_packet, because a literal can have twice the size of its value."""
    waiting: int = 4096
    patience_s: float = 0.05
    enough: int = 64
    enough_bytes: int = 1024 * 1024
    """So many waiting commands, or so many bytes, do not wait for the end of a transaction in progress."""
    parallel: int = 3
    """So many batches of one kind and scope run at the same time, without those that take longer than `patience_s`."""


@dataclass(slots=True)
class GroupTally:
    """The counts so far. `grouped` of all `commands` shared their transaction with others."""

    groups: int = 0
    commands: int = 0
    grouped: int = 0
    alone_after_group: int = 0
    largest: int = 0
    waited_s: float = 0.0

    def count(self, size: int) -> None:
        """Count a batch of so many commands."""
        self.groups += 1
        self.commands += size
        self.largest = max(self.largest, size)
        self.grouped += size if size > 1 else 0


class GroupCommit:
    """Batches the commands of one process. Use it in one event loop."""

    def __init__(self, pool: LanePool, limits: BatchLimits = BatchLimits()) -> None:
        self._pool = pool
        self._limits = limits
        self._lines: dict[tuple[object, Hashable], CommandQueue] = {}
        self._room = asyncio.Semaphore(limits.waiting)
        self._tasks: set[asyncio.Task[None]] = set()
        self._closed = False
        self.tally = GroupTally()

    async def run(
        self,
        work: Work[S, C, V],
        scope: S,
        command: C,
        *,
        keys: Iterable[Hashable] = (),
        size: int = 0,
        budget_s: float,
        alone: Alone[V] | None = None,
        linger_s: float = 0.0,
        patience_s: float = 0.0,
    ) -> V:
        """Run a command with `work`, together with others of the same `work` and `scope`. Return its verdict.

        Two commands with a common key in `keys` never run at the same time. `size` is the approximate number of bytes
        that the command adds to the statements. `budget_s` is its time limit in seconds, including the wait. `alone`
        handles the command if it is the only one, or if its batch failed. Without `alone`, `work` does this too, and
        repeats it after a lost race or connection. For `linger_s`, the command waits for others, unless one of them is
        in a hurry. With `patience_s`, the next batch waits longer than usual for this command's batch (rule 7).

        Raises the command's verdict if it is an exception, NotCommitted and CommitUnconfirmed. Cancelling one caller
        does not affect the others. A command that still waits is then removed. If it is in progress, its outcome is
        unknown, and the cancellation is raised `from` a CommitUnconfirmed; see `errors.unconfirmed_behind`.
        """
        if self._closed:
            raise RuntimeError("the batches are closed")
        loop = asyncio.get_running_loop()
        now = loop.time()
        deadline = now + budget_s
        await self._enter(deadline)
        verdict: asyncio.Future[V] = loop.create_future()
        waiting = QueuedCommand(command, tuple(keys), size, now, deadline, verdict, alone, linger_s, patience_s)
        try:
            self._join(work, scope, waiting)
            return await waiting.verdict
        except asyncio.CancelledError as cancelled:
            if waiting.begun:
                raise cancelled from CommitUnconfirmed(None, 0)
            raise
        finally:
            self._room.release()

    async def drained(self) -> None:
        """Wait until no transaction is in progress. Safe to cancel."""
        while self._tasks:
            await asyncio.wait(set(self._tasks))

    async def close(self, within_s: float | None = None) -> None:
        """Accept no more commands, and wait for those in progress. Cancel them after `within_s` seconds.

        Safe to repeat.
        """
        self._closed = True
        until = math.inf if within_s is None else asyncio.get_running_loop().time() + within_s
        cancelled: set[asyncio.Task[None]] = set()
        while self._tasks:
            left_s = until - asyncio.get_running_loop().time()
            if left_s > 0:
                await asyncio.wait(set(self._tasks), timeout=left_s if left_s < math.inf else None)
                continue
            # A task that is cancelled before it begins never runs, and would leave its callers without an answer.
            begun = {task for task in self._tasks - cancelled if _has_begun(task)}
            for task in begun:
                task.cancel()
            cancelled |= begun
            if self._tasks <= cancelled:
                await asyncio.wait(cancelled)
            else:
                await asyncio.sleep(0)

    async def _enter(self, deadline: float) -> None:
        if not self._room.locked():
            await self._room.acquire()
            return
        try:
            async with asyncio.timeout_at(deadline):
                await self._room.acquire()
        except TimeoutError:
            raise NotCommitted(None, Kind.RETRY, Stage.OPENING, "too many commands are waiting") from None

    def _join(self, work: Work[S, C, V], scope: S, waiting: QueuedCommand[C, V]) -> None:
        line = self._lines.get((work, scope))
        if line is None:
            line = self._lines[work, scope] = CommandQueue()
        line.join(waiting)
        if line.committing and self._enough(line):
            line.pass_on()
        self._go(work, scope, line)

    def _enough(self, line: CommandQueue) -> bool:
        if line.under_way >= self._limits.parallel:
            return False
        enough = min(self._limits.enough, self._limits.commands)
        return len(line.waiting) >= enough or sum(queued.size for queued in line.waiting) >= self._limits.enough_bytes

    def _go(self, work: Work[S, C, V], scope: S, line: CommandQueue) -> None:
        """Start a task for the next batch, unless there is one. The task chooses the commands when it runs."""
        if line.turn is not None:
            return
        if line.waiting:
            line.turn = self._own(self._batches(work, scope, line))
        elif line.under_way == 0:
            self._lines.pop((work, scope), None)

    def _own(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(coroutine, name="group-commit")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _batches(self, work: Work[S, C, V], scope: S, line: CommandQueue) -> None:
        """Commit batches, one after the other, while commands are waiting and no other task has taken over."""
        me = asyncio.current_task()
        loop = asyncio.get_running_loop()

        def pass_on() -> None:
            if line.turn is me:
                line.pass_on()
                self._go(work, scope, line)

        try:
            while line.turn is me and line.waiting:
                try:
                    await line.gather(self._limits.commands)
                except asyncio.CancelledError as error:
                    self._abandon(line, self._next(line), error)
                    raise
                if not (batch := self._next(line)):
                    break
                line.under_way += 1
                line.committing = True
                patience_s = max(self._limits.patience_s, *(command.patience_s for command in batch))
                timer = loop.call_later(0 if self._enough(line) else patience_s, pass_on)
                try:
                    await self._commit(work, scope, line, batch)
                finally:
                    line.under_way -= 1
                    timer.cancel()
                    if line.turn is me:
                        line.committing = False
        finally:
            if line.turn is me:
                line.turn = None
            self._settle(work, scope, line)

    def _next(self, line: CommandQueue) -> list[QueuedCommand[Any, Any]]:
        batch = line.next(self._limits.commands, self._limits.size_bytes)
        now = asyncio.get_running_loop().time()
        self.tally.waited_s += sum(now - queued.since for queued in batch)
        return batch

    def _settle(self, work: Work[S, C, V], scope: S, line: CommandQueue) -> None:
        """After commands have ended, start those that waited for the same keys, or remove an empty line."""
        if line.turn is None and not line.blocked:
            self._go(work, scope, line)

    async def _commit(
        self, work: Work[S, C, V], scope: S, line: CommandQueue, batch: list[QueuedCommand[C, V]]
    ) -> None:
        self.tally.count(len(batch))
        if len(batch) == 1:
            await self._single(work, scope, line, batch[0])
            return
        commands = [queued.command for queued in batch]

        async def decide(tx: Transaction) -> Sequence[V | Exception | GoesAlone]:
            verdicts = await work(tx, scope, commands)
            if len(verdicts) != len(commands):
                raise RuntimeError("a batch needs one verdict for each command")
            return verdicts

        left_s = min(queued.deadline for queued in batch) - asyncio.get_running_loop().time()
        verdicts: Sequence[V | Exception | GoesAlone]
        failure: Exception | None = None
        try:
            verdicts = await self._pool.run(decide, budget_s=left_s)
        except CommitUnconfirmed as error:
            verdicts = [CommitUnconfirmed(error.errno, error.connection_id) for _ in batch]
        except Exception as error:  # noqa: BLE001 - nothing was committed, and each command runs again alone
            if not isinstance(error, DatabaseError):
                # Alone they may all succeed, and nobody would see why it is slow.
                _log.warning("a group of %d runs one by one after %s", len(batch), type(error).__name__)
            failure = error
            verdicts = [ALONE] * len(batch)
        except BaseException as error:
            self._abandon(line, batch, error)
            raise
        for queued, verdict in zip(batch, verdicts, strict=True):
            if verdict is ALONE:
                self.tally.alone_after_group += 1
                line.under_way += 1
                self._own(self._after_batch(work, scope, line, queued, failure))
            else:
                self._end(line, queued, verdict)

    async def _after_batch(
        self, work: Work[S, C, V], scope: S, line: CommandQueue, queued: QueuedCommand[C, V], failure: Exception | None
    ) -> None:
        try:
            await self._single(work, scope, line, queued, failure)
        finally:
            line.under_way -= 1
            self._settle(work, scope, line)

    async def _single(
        self,
        work: Work[S, C, V],
        scope: S,
        line: CommandQueue,
        queued: QueuedCommand[C, V],
        failure: Exception | None = None,
    ) -> None:
        async def decide(tx: Transaction) -> V:
            (verdict,) = await work(tx, scope, [queued.command])
            if isinstance(verdict, Exception):
                # Raised, so that the transaction is rolled back.
                raise verdict
            if verdict is ALONE:
                raise RuntimeError("a command that runs alone needs a verdict")
            return verdict

        left_s = queued.deadline - asyncio.get_running_loop().time()
        verdict: V | Exception
        try:
            if queued.alone is not None:
                verdict = await queued.alone(left_s, failure)
            else:
                verdict = await self._pool.run_again(decide, budget_s=left_s)
        except Exception as error:  # noqa: BLE001 - any exception belongs to the caller
            verdict = error
        except BaseException as error:
            self._abandon(line, [queued], error)
            raise
        self._end(line, queued, verdict)

    def _end(self, line: CommandQueue, queued: QueuedCommand[C, V], verdict: V | Exception) -> None:
        line.busy.difference_update(queued.keys)
        if queued.verdict.done():
            return  # its caller was cancelled
        if isinstance(verdict, Exception):
            queued.verdict.set_exception(verdict)
        else:
            queued.verdict.set_result(verdict)

    def _abandon(self, line: CommandQueue, batch: Sequence[QueuedCommand[C, V]], error: BaseException) -> None:
        """The group was cancelled. Tell each caller what is known about its command."""
        unconfirmed = unconfirmed_behind(error)
        for queued in batch:
            if unconfirmed is None:
                self._end(line, queued, NotCommitted(None, Kind.RETRY, Stage.WORKING, "the group was cancelled"))
            else:
                self._end(line, queued, CommitUnconfirmed(unconfirmed.errno, unconfirmed.connection_id))


def _has_begun(task: asyncio.Task[None]) -> bool:
    return getcoroutinestate(cast("Coroutine[Any, Any, None]", task.get_coro())) != CORO_CREATED
