"""Group commit for events with a handler, which can be slow, fail, hang, or lock the same rows for different events.

These rules replace those of `GroupCommit`:

1. A group only forms when a lane is free, and its time limit begins then. An event waits while `may_wait` allows it.
2. The size of groups follows the handler's speed.
3. If a group fails or runs out of time in a call of the handler, that event runs alone and the others form a new group.
   Only what happens to an event alone counts as its failure.
4. After a deadlock, or if a slow handler has waited in vain for a lock, there is one transaction at a time for a while.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage
from orbit.mysql.group_commit import GroupCommit, GroupLimits
from receiver.inbox.calls import Calls
from receiver.inbox.policy import GROUP_LIMIT_S, NOBODYS_FAULT, group_size

if TYPE_CHECKING:
    from orbit.mysql.group_line import Line, Waiting
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.inbox.calls import OnResult
    from receiver.inbox.outcome import Applied, EventConflict
    from receiver.inbox.record import Record

DEADLOCK: Final = 1213
LOCK_WAIT_TIMEOUT: Final = 1205
SERIAL_S: Final = 5.0
SLOW_S: Final = 0.5
"""If calls take so long and need the same row, the last of the parallel ones waits longer than MySQL allows."""
LOOK_S: Final = 0.25

may_wait: Final[ContextVar[Callable[[], bool]]] = ContextVar("may_wait", default=lambda: True)
"""Whether the event of this task may go on waiting for its turn. It is asked every `LOOK_S`."""

Together: TypeAlias = "Callable[[Transaction, Calls, Sequence[Record]], Awaitable[Sequence[Applied | EventConflict]]]"
Single: TypeAlias = "Callable[[Record, float, Exception | None], Awaitable[Applied]]"
_Group: TypeAlias = "list[Waiting[Any, Any]]"


class NoTurn(NotCommitted):
    """The event could not wait any longer behind others."""


@dataclass(slots=True)
class _Command:
    record: Record
    budget_s: float
    may_wait: Callable[[], bool]
    alone: bool
    failure: Exception | None = None


class PacedCommit(GroupCommit):
    """Groups the events of one store. `together` stores several in a transaction, and `single` one by itself."""

    def __init__(self, pool: LanePool, on_result: OnResult, together: Together, single: Single) -> None:
        # A handler waits for each answer. With small groups side by side, MySQL works on one while it runs in another.
        super().__init__(pool, GroupLimits(commands=16, parallel=pool.size))
        self._on_result = on_result
        self._together: Any = together
        self._by_itself = single
        self._size = 8
        self._slow = False
        self._serial_until = 0.0
        self._looking = False

    async def store(self, record: Record, *, budget_s: float, alone: bool) -> Applied:
        """Store an event, with `budget_s` for each transaction. Raises NoTurn, and otherwise is like `run`."""
        command = _Command(record, budget_s, may_wait.get(), alone)
        return await self.run(
            self._together, None, command, keys=(record.task_id,), size=record.size, budget_s=float("inf")
        )

    def measured(self, calls: Calls) -> None:
        """Adapt the size of groups to the calls of a committed transaction."""
        if calls.done:
            self._slow = calls.took_s / calls.done >= SLOW_S
            self._size = group_size(self._size, calls.done, calls.took_s, most=self._limits.commands)

    def _full(self, line: Line) -> bool:
        serial = asyncio.get_running_loop().time() < self._serial_until
        return line.under_way >= (1 if serial else self._pool.size)

    def _go(self, work: Any, scope: Any, line: Line) -> None:
        self._look_later()
        if not self._full(line):
            super()._go(work, scope, line)

    def _look_later(self) -> None:
        if not self._looking and any(line.waiting for line in self._lines.values()):
            self._looking = True
            asyncio.get_running_loop().call_later(LOOK_S, self._look)

    def _look(self) -> None:
        self._looking = False
        for line in self._lines.values():
            for one in [one for one in line.waiting if not one.verdict.done() and not one.command.may_wait()]:
                line.waiting.remove(one)
                one.verdict.set_exception(NoTurn(None, Kind.RETRY, Stage.OPENING, "it waited behind other events"))
        self._look_later()

    def _next(self, line: Line) -> _Group:
        if self._full(line):
            return []
        ready = line.next(self._size, self._limits.size_bytes)
        group = list(takewhile(lambda one: not one.command.alone, ready)) or ready[:1]
        line.put_back(ready[len(group) :])
        return group

    async def _commit(self, work: Any, scope: Any, line: Line, group: _Group) -> None:
        self._count(group)
        first = group[0].command
        verdicts: Sequence[Applied | Exception] | None
        try:
            if len(group) == 1:
                verdicts = [await self._by_itself(first.record, first.budget_s, first.failure)]
            else:
                verdicts = await self._several([one.command for one in group])
        except Exception as error:  # noqa: BLE001 - it belongs to the callers
            self._note(error)
            verdicts = [error] * len(group)
        except BaseException as error:
            self._abandon(line, group, error)
            raise
        if verdicts is None:
            # They are of different tasks, so their order is free.
            line.put_back(sorted(group, key=lambda one: not one.command.alone))
            self._look_later()
        else:
            for one, verdict in zip(group, verdicts, strict=True):
                self._end(line, one, verdict)

    async def _several(self, commands: list[_Command]) -> Sequence[Applied | Exception] | None:
        """Return the verdicts, or None if all must run again. At least one more of them is `alone` then."""
        deadline = asyncio.get_running_loop().time() + min(one.budget_s for one in commands)
        calls = Calls(self._on_result, deadline, GROUP_LIMIT_S)
        records = [one.record for one in commands]
        try:
            verdicts: Sequence[Applied] = await calls.run(self._pool, lambda tx: self._together(tx, calls, records))
        except Exception as error:
            if isinstance(error, CommitUnconfirmed) or (
                isinstance(error, NotCommitted) and error.kind in NOBODYS_FAULT
            ):
                raise
            self._note(error)
            if calls.overrun is not None:
                self._size = group_size(self._size, calls.done, GROUP_LIMIT_S, most=len(commands))
            for one in [one for one in commands if one.record.event is calls.current] or commands:
                one.alone, one.failure = True, error
                self.tally.alone_after_group += 1
            return None
        self.measured(calls)
        return verdicts

    def _note(self, error: Exception) -> None:
        errno = error.errno if isinstance(error, NotCommitted) else None
        if errno == DEADLOCK or (errno == LOCK_WAIT_TIMEOUT and self._slow):
            self._serial_until = asyncio.get_running_loop().time() + SERIAL_S
