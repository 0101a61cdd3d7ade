"""Decide which events share a transaction. Usually that is one set as it has arrived.

1. Small sets that arrive during a transaction go together. The time limit begins with the transaction, not the wait.
2. Events of one task are stored one after the other, in the order in which they arrived.
3. With a handler, the size of groups follows its speed.
4. If a group fails in a call of the handler, that event runs alone and the others form a new group. If the database
   refuses a value, the group is halved. Only what happens to an event alone counts as its failure.
5. After a deadlock, or if a slow handler has waited in vain for a lock, there is one transaction at a time for a while.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import (
    DEADLOCK,
    LOCK_WAIT_TIMEOUT,
    CommitUnconfirmed,
    Kind,
    NotCommitted,
    Stage,
    unconfirmed_behind,
)
from orbit.mysql.group_commit import GroupLimits, GroupTally
from receiver.inbox.outcome import InvalidEvent
from receiver.inbox.policy import CALL_S, GROUP_LIMIT_S, blame, group_size
from receiver.inbox.record import Record, record_of
from receiver.inbox.store import Store

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit.mysql.pool import LanePool
    from orbit.protocol.events.event import Event
    from receiver.inbox.calls import Calls, OnResult
    from receiver.inbox.outcome import Applied
    from receiver.inbox.store import Decided, Verdict

LIMITS: Final = GroupLimits(commands=256)
HANDLED: Final = 64
"""A handler waits for each answer. With smaller groups side by side, MySQL works on one while it runs in another."""
SERIAL_S: Final = 5.0
SLOW_S: Final = 0.5
"""If calls take so long and need the same row, the last of the parallel ones waits longer than MySQL allows."""


class NoTurn(NotCommitted):
    """The event could not wait any longer behind others."""


@dataclass(slots=True, eq=False)
class _Caller:
    budget_s: float
    may_wait: Callable[[], bool]
    verdicts: dict[int, tuple[list[int], Verdict]] = field(default_factory=dict)
    news: asyncio.Event = field(default_factory=asyncio.Event)
    gone: bool = False

    def tell(self, position: int, verdict: Verdict) -> None:
        self.verdicts.setdefault(id(verdict), ([], verdict))[0].append(position)
        self.news.set()


@dataclass(slots=True, eq=False)
class _Entry:
    record: Record
    caller: _Caller
    position: int
    largest_group: int


class GroupedStore(Store):
    """A store for concurrent sets, with a pool of lanes. Close it before the pool. Its callers limit what waits.

    Cancelling a call does not affect other events of the group. If the transaction had begun, the call is unconfirmed.
    """

    def __init__(
        self, lanes: LanePool, *, consumer_name: str, queue_id: str, on_result: OnResult | None = None
    ) -> None:
        super().__init__(lanes, consumer_name=consumer_name, queue_id=queue_id, on_result=on_result)
        self.tally = GroupTally()
        self._parallel = lanes.size
        self._size = LIMITS.commands if on_result is None else 8
        self._waiting: deque[_Entry] = deque()
        self._running: dict[asyncio.Task[list[Verdict]], list[_Entry]] = {}
        self._busy: set[str] = set()  # the tasks and events in these transactions
        self._timer: asyncio.TimerHandle | None = None
        self._slow = self._closed = False
        self._serial_until = 0.0

    async def apply(self, event: Event, *, budget_s: float = CALL_S, alone: bool = False) -> Applied:
        """See `Store.apply`."""
        verdicts: list[Verdict] = []
        await self.apply_set([event], lambda _, verdict: verdicts.append(verdict), budget_s=budget_s, alone=alone)
        if isinstance(verdicts[0], Exception):
            raise verdicts[0]
        return verdicts[0]

    async def apply_set(
        self,
        events: Sequence[Event],
        decided: Decided,
        *,
        budget_s: float = CALL_S,
        alone: bool = False,
        may_wait: Callable[[], bool] = lambda: True,
    ) -> None:
        """See `Store.apply_set`. Events that may not wait any longer get NoTurn."""
        if self._closed:
            raise RuntimeError("the store is closed")
        caller, left = _Caller(budget_s, may_wait), len(events)
        for position, event in enumerate(events):
            try:
                record = record_of(event, **self._scope)
                self._waiting.append(_Entry(record, caller, position, 1 if alone else LIMITS.commands))
            except InvalidEvent as error:
                caller.tell(position, error)
        asyncio.get_running_loop().call_soon(self._start)
        try:
            while left:
                await caller.news.wait()
                caller.news.clear()
                told, caller.verdicts = caller.verdicts, {}
                for positions, verdict in told.values():
                    left -= len(positions)
                    decided(positions, verdict)
        except asyncio.CancelledError as cancelled:
            if left > sum(one.caller is caller for one in self._waiting):
                raise cancelled from CommitUnconfirmed(None, 0)
            raise
        finally:
            caller.gone = True

    async def close(self, within_s: float) -> None:
        """Begin no more transactions, and cancel those that are not done after `within_s` seconds. Safe to repeat."""
        self._closed = True
        if self._running and (late := (await asyncio.wait(self._running, timeout=within_s))[1]):
            for task in late:
                task.cancel()
            await asyncio.wait(late)

    def _start(self, *, overdue: bool = False) -> None:
        loop = asyncio.get_running_loop()
        parallel = 0 if self._closed else 1 if loop.time() < self._serial_until else self._parallel
        while self._waiting and len(self._running) < parallel:
            enough = len(self._waiting) >= min(self._size, self._waiting[0].largest_group, LIMITS.enough)
            enough = enough or 2 * sum(len(one.record.event.text) for one in self._waiting) >= LIMITS.enough_bytes
            if (self._running and not enough and not overdue) or not (group := self._next()):
                break
            deadline = loop.time() + min(one.caller.budget_s for one in group)
            calls = self._calls(len(group), deadline)
            task = loop.create_task(self._store([one.record for one in group], deadline, calls), name="receiver-store")
            task.add_done_callback(partial(self._ended, calls))
            self._running[task] = group
            self.tally.count(len(group))
        if self._waiting and self._timer is None:
            self._timer = loop.call_later(LIMITS.patience_s, self._look)

    def _look(self) -> None:
        """Do not let events wait for a slow transaction."""
        self._timer = None
        self._end_waits()
        self._start(overdue=True)

    def _end_waits(self) -> None:
        late = {one for one in {one.caller for one in self._waiting} if self._closed or not one.may_wait()}
        no_turn = NoTurn(None, Kind.RETRY, Stage.OPENING, "it waited behind other events")
        for one in self._waiting:
            if one.caller in late:
                one.caller.tell(one.position, no_turn)
        self._waiting = deque(one for one in self._waiting if one.caller not in late)

    def _next(self) -> list[_Entry]:
        """Take the next group from those that wait, oldest first."""
        group: list[_Entry] = []
        passed: list[_Entry] = []
        held, most, size = set(self._busy), self._size, 0
        while self._waiting and len(group) < most:
            one = self._waiting.popleft()
            if one.caller.gone:
                continue
            event = one.record.event
            keys = event.task_id, event.event_id
            if held.isdisjoint(keys):
                size += 2 * len(event.text.encode())  # the view has the result again
                if group and (size > LIMITS.size_bytes or len(group) >= one.largest_group):
                    passed.append(one)
                    break
                most = min(most, one.largest_group)
                group.append(one)
                self._busy.update(keys)
            else:
                passed.append(one)
            held.update(keys)
        self._waiting.extendleft(reversed(passed))
        return group

    def _ended(self, calls: Calls | None, task: asyncio.Task[list[Verdict]]) -> None:
        group = self._running.pop(task)
        for one in group:
            self._busy.difference_update((one.record.event.task_id, one.record.event.event_id))
        failed = False
        try:
            verdicts = task.result()
        except asyncio.CancelledError as cancelled:
            unsent = NotCommitted(None, Kind.RETRY, Stage.WORKING, "the group was cancelled")
            verdicts = [unconfirmed_behind(cancelled) or unsent] * len(group)
        except Exception as error:  # noqa: BLE001 - it belongs to the callers
            verdicts = [] if self._regroup(group, calls, error) else [error] * len(group)
            failed = True
        else:
            if calls is not None and calls.done:
                self._slow = calls.took_s / calls.done >= SLOW_S
                self._size = group_size(self._size, calls.done, calls.took_s, most=HANDLED)
        for one, verdict in zip(group, verdicts, strict=False):
            one.caller.tell(one.position, verdict)
        # After the callers: their next events can then join, or they begin an outage, in which no other is tried.
        loop = asyncio.get_running_loop()
        if failed:
            loop.call_soon(self._end_waits)
        loop.call_soon(self._start)

    def _regroup(self, group: list[_Entry], calls: Calls | None, error: Exception) -> bool:
        """Let the events of a failed group wait for smaller ones. Return false if the error is their verdict."""
        errno, kind = (error.errno, blame(error)) if isinstance(error, NotCommitted) else (None, None)
        if errno == DEADLOCK or (errno == LOCK_WAIT_TIMEOUT and self._slow):
            self._serial_until = asyncio.get_running_loop().time() + SERIAL_S
        if len(group) == 1 or isinstance(error, CommitUnconfirmed) or kind in {Kind.RECONNECT, Kind.BACK_OFF}:
            return False
        suspects = [one for one in group if calls is not None and one.record.event is calls.current]
        if calls is not None and calls.overrun is not None:
            self._size = group_size(self._size, calls.done, GROUP_LIMIT_S, most=len(group))
        elif suspects:  # all calls before it were in vain
            self._size = max(1, self._size // 2)
        for one in suspects or group:
            # Each half would wait again for a row that is locked.
            one.largest_group = len(group) // 2 if (kind is Kind.DATA or errno == DEADLOCK) and not suspects else 1
            self.tally.alone_after_group += one.largest_group == 1
        # They are of different tasks, so their order is free.
        self._waiting.extendleft(sorted(group, key=lambda one: one.largest_group)[::-1])
        return True
