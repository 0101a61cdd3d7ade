"""The in-memory queue that batches result events into transactions, and tries them again after a failure.

A try gives each event a *verdict*, `Applied` or an exception, which `decide` turns into a decision.

The rules for groups are:

1. Events that arrive during a transaction go together. With a handler, the size of groups follows its speed.
2. The events of one task are stored one after the other, in the order in which they arrived.
3. An event has a low priority if it was delivered before, must run alone, or has a type that the handler does not know.
   Such events share no transaction with the others, and get at most half of the transactions.
4. After a deadlock, all groups are smaller, and grow slowly; see `sizing`.
5. A queue that is `in_order` runs one transaction at a time, and no event overtakes another that is still undecided.

A handler can get stuck, as on a row that a batch job has locked. Its event is then *blocked*: when the lock's timeout
ends the try, the event is released, so that it waits in Orbit and holds up nothing here. Other events may need locked
rows too, and each would wait for that timeout. So those in the queue at that moment get a *short try*: their calls are
interrupted as soon as they take unusually long, and they count as blocked too.

A try that was cancelled before its COMMIT, or never began, gets a `NotCommitted` with `Kind.RETRY` and `Stage.OPENING`,
so that no event is blamed.

Times are those of the lease clock, except for a transaction's deadline, which is on the loop's clock.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final, Protocol, Self

from orbit.mysql.errors import DEADLOCK, CommitUnconfirmed, Kind, NotCommitted, Stage, unconfirmed_behind
from orbit.mysql.group_commit import GroupLimits, GroupTally
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger, log_each
from orbit.runtime.progress import idle, watched
from receiver.inbox.attempts import ATTEMPTS
from receiver.inbox.calls import HandlerCalls, function_of, unknown_type_failure
from receiver.inbox.decision import (
    LARGEST_GROUP,
    Acknowledge,
    Conditions,
    Pause,
    QueueTimeout,
    Release,
    RetryState,
    TryAgain,
    TryResult,
    decide,
)
from receiver.inbox.health import Health
from receiver.inbox.outcome import Applied, Discarded, EventRefused, Outcome, Undecided, failure_log_fields
from receiver.inbox.sizing import GroupSizer
from receiver.inbox.store import STORE_TIMEOUT_S

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Sequence

    from orbit.protocol.events.event import Event
    from receiver.inbox.calls import Function
    from receiver.inbox.clock import LeaseClock
    from receiver.inbox.store import Store, Verdict

LIMITS: Final = GroupLimits(commands=LARGEST_GROUP)
"""While a transaction runs, another one only begins once a full group, `enough` events or `enough_bytes` are waiting,
or after `patience_s`.
"""
_FULL: Final = 1 + 1e-9
"""The sum of the entries' shares in a full group, with room for rounding."""
_DEADLOCK_ADVICE: Final = "if your application gets error 1213 on the handler's rows, set RECEIVER_BATCH_SIZE=1"

FinalDecision = Acknowledge | Release | Pause
FindDiscarded = Callable[[list[str]], Awaitable[set[str]]]

_log: Final = get_logger(__name__)


@dataclass(slots=True, eq=False)
class _Caller:
    """One call of `InboxQueue.put`, which waits for the decisions about its entries."""

    decided: asyncio.Queue[tuple[FinalDecision, list[Entry]]] = field(default_factory=asyncio.Queue)
    """This queue needs no limit, because it never holds more than the caller's own entries."""
    has_left: bool = False


@dataclass(slots=True, eq=False, kw_only=True)
class Entry(RetryState):
    """An event in the queue. The queue ignores `position`: the caller uses it to find the event's delivery."""

    event: Event
    position: int = 0
    low_priority: bool = False
    is_requested: bool = False
    """Whether an operator has asked for this try, so that the event is stored even if it was discarded before."""
    is_discarded: bool | None = None
    """None until the queue has asked."""
    function: Function | None = None
    sent: bool = False
    """Whether its transaction is running, or has committed."""
    not_before: float = 0.0
    start_by: float = 0.0
    """The earliest and the latest time for its next try. After `start_by`, it leaves the queue with a QueueTimeout."""
    caller: _Caller = field(init=False)

    @property
    def unconfirmed(self) -> bool:
        """Whether the event may be committed. A caller needs this if it is cancelled before it gets the decision."""
        return self.sent or self.in_doubt

    def schedule(self, now: float, delay_s: float = 0.0) -> None:
        """Set when the next try may begin, and by when it must, so that a transaction still fits into the lease."""
        left_s = self.deadline - now - delay_s
        self.not_before = now + delay_s
        # Keep a whole transaction and a second in reserve. If the lease is too short for that, the event may still wait
        # for a tenth of the remaining time.
        self.start_by = self.not_before + max(left_s - STORE_TIMEOUT_S - 1, left_s / 10)


class Observer(Protocol):
    """Follows how much work a queue has."""

    def arrived(self, event: Event) -> None:
        """Note an event that was added, unless it has a low priority."""

    def called(self, event: Event, took_s: float) -> None:
        """Note a call of the handler."""

    def left(self, event: Event) -> None:
        """Note that an event is decided, or that its caller is gone."""


class InboxQueue:
    """Stores events with up to `transactions` at a time. Its callers limit how many wait. Use it with `async with`.

    When `draining` is set, running transactions finish, and events that wait are released. `find_discarded` returns
    those of some event ids that an operator has discarded, which are not stored.
    """

    def __init__(
        self,
        store: Store,
        transactions: int = 1,
        *,
        batch_size: int | None = None,
        budget_s: float = STORE_TIMEOUT_S,
        draining: asyncio.Event | None = None,
        find_discarded: FindDiscarded | None = None,
        in_order: bool = False,
        observer: Observer | None = None,
        clock: LeaseClock = lease_clock,
        jitter: Callable[[], float] = random.random,
    ) -> None:
        self.clock = clock
        self.health = Health(clock, jitter)
        self.tally = GroupTally()
        self._jitter = jitter
        self._store = store
        self._transactions = 1 if in_order else transactions
        self._in_order = in_order
        self._observer = observer
        self._budget_s = budget_s
        self._draining = draining or asyncio.Event()
        self._find_discarded = find_discarded
        self._batch_size = min(batch_size or LARGEST_GROUP, LARGEST_GROUP)
        self._sizer = GroupSizer(self._batch_size)
        self._waiting: deque[Entry] = deque()
        self._running: dict[asyncio.Task[list[Verdict]], list[Entry]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Cancel the running transactions. Nobody waits for them, and their events come again."""
        self._closed = True
        for task in self._running:
            task.cancel()
        if self._running:
            await asyncio.wait(self._running)

    @property
    def has_handler(self) -> bool:
        return self._store.on_result is not None

    def knows_task_type(self, event: Event) -> bool:
        return unknown_type_failure(self._store.on_result, event) is None

    async def put(self, entries: Sequence[Entry]) -> AsyncGenerator[tuple[FinalDecision, list[Entry]]]:
        """Add events, and yield each final decision with its entries, without waiting for the others.

        Use it with `aclosing`. Safe to cancel: a transaction that has begun goes on; see `Entry.unconfirmed`.
        """
        if self._closed:
            raise RuntimeError("the queue is closed")
        caller, undecided, now = _Caller(), len(entries), self.clock.now()
        for entry in entries:
            entry.caller = caller
            entry.function = function_of(self._store.on_result, entry.event)
            entry.low_priority |= entry.function is None and not self.knows_task_type(entry.event)
            entry.schedule(now)
            if self._observer is not None and not entry.low_priority:
                self._observer.arrived(entry.event)
        self._waiting.extend(entries)
        asyncio.get_running_loop().call_soon(self._start_transactions)
        try:
            while undecided:
                with idle():  # each transaction is watched itself
                    decision, decided = await caller.decided.get()
                undecided -= len(decided)
                self._notify_left(decided)
                yield decision, decided
        finally:
            caller.has_left = True
            if undecided:
                self._notify_left(entries)

    def _notify_left(self, entries: Sequence[Entry]) -> None:
        if self._observer is not None:
            for entry in entries:
                self._observer.left(entry.event)

    async def apply(self, event: Event, *, deadline: float, is_requested: bool = False) -> Applied:
        """Store one event that is not leased from Orbit, such as one whose retry an operator has requested.

        An event that `is_requested` runs alone, because if a group failed, the handler would be called for it a second
        time.

        Raises EventRefused, and Undecided after a failure of the database. Safe to cancel. If the event may have been
        committed, the CancelledError has a CommitUnconfirmed as its cause, which `unconfirmed_behind` finds.
        """
        entry = Entry(event=event, deadline=deadline)
        if is_requested:
            entry.is_requested, entry.low_priority, entry.largest_group = True, True, 1
        try:
            async with aclosing(self.put([entry])) as decisions:
                decision, _ = await anext(decisions)
        except asyncio.CancelledError as cancelled:
            cause = CommitUnconfirmed(errno=None, connection_id=0) if entry.unconfirmed else None
            raise cancelled from cause
        if isinstance(decision, Acknowledge):
            return decision.applied
        if isinstance(decision.error, CommitUnconfirmed | NotCommitted):
            raise Undecided(decision.outcome, decision.error)
        raise decision.error

    def _start_transactions(self, *, overdue: bool = False) -> None:
        """Unless `overdue`, a small group waits while another transaction runs."""
        loop, now = asyncio.get_running_loop(), self.clock.now()
        while self._waiting and not self._closed and len(self._running) < self._transactions:
            if self._running and not overdue and not self._has_enough_for_group():
                break
            if not (group := self._next_group(now)):
                break
            deadline = loop.time() + min(self._budget_s, min(entry.deadline for entry in group) - now)
            calls = self._create_calls(group, deadline)
            task = loop.create_task(self._store_group(group, deadline, calls), name="receiver-store")
            task.add_done_callback(partial(self._on_transaction_done, calls))
            self._running[task] = group
            self.tally.count(len(group))
        if self._waiting and self._timer is None:
            self._timer = loop.call_later(LIMITS.patience_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._expire_waiting_entries()
        self._start_transactions(overdue=True)

    def _has_enough_for_group(self) -> bool:
        first = self._waiting[0]
        if len(self._waiting) >= min(first.largest_group, self._full_group(first), LIMITS.enough):
            return True
        # The size counts twice, as in `_next_group`.
        return 2 * sum(len(entry.event.text) for entry in self._waiting) >= LIMITS.enough_bytes

    def _full_group(self, entry: Entry) -> int:
        """Return how many entries like this one fill a group. In a mixed group, each takes its share."""
        if entry.function is None:  # it locks none of the user's rows
            return self._batch_size
        return self._sizer.largest_group(entry.event)

    def _next_group(self, now: float) -> list[Entry]:
        """Take the oldest entry that can begin, and the next ones that can go with it."""
        running = self._running.values()
        # No entry may begin while an earlier one has the same task or the same event.
        busy_ids: set[str] = set()
        for running_group in running:
            for entry in running_group:
                busy_ids.update((entry.event.task_id, entry.event.event_id))
        low_priority_running = sum(running_group[0].low_priority for running_group in running)
        is_low_priority_full = low_priority_running >= max(1, self._transactions // 2)

        group: list[Entry] = []
        skipped: list[Entry] = []
        max_entries, size_bytes, shares = self._batch_size, 0, 0.0
        while self._waiting and len(group) < max_entries:
            entry = self._waiting.popleft()
            if entry.caller.has_left:
                continue
            ids = entry.event.task_id, entry.event.event_id
            if group:
                priority_fits = entry.low_priority == group[0].low_priority
            else:
                priority_fits = not (entry.low_priority and is_low_priority_full)
            if priority_fits and entry.not_before <= now and busy_ids.isdisjoint(ids):
                # The size counts twice, because the result is written to the inbox and to the task's row in the views.
                size_bytes += 2 * len(entry.event.text.encode())
                shares += 1 / self._full_group(entry)
                if group and (shares > _FULL or size_bytes > LIMITS.size_bytes or len(group) >= entry.largest_group):
                    skipped.append(entry)
                    break
                max_entries = min(max_entries, entry.largest_group)
                entry.sent = True
                group.append(entry)
            else:
                skipped.append(entry)
                if self._in_order:
                    break
            busy_ids.update(ids)  # also if it was skipped, so that later events of its task stay behind it
        self._waiting.extendleft(reversed(skipped))
        return group

    def _create_calls(self, group: list[Entry], deadline: float) -> HandlerCalls | None:
        if self._store.on_result is None:
            return None
        short_s = self._sizer.short_try_s if all(entry.short_try for entry in group) else None
        return HandlerCalls(self._store.on_result, deadline, grouped=len(group) > 1, short_s=short_s)

    @watched("inbox")
    async def _store_group(self, group: list[Entry], deadline: float, calls: HandlerCalls | None) -> list[Verdict]:
        # The context variable needs no reset, because this coroutine has an asyncio task of its own.
        ATTEMPTS.set({entry.event.event_id: entry.attempt for entry in group})
        await self._mark_discarded(group)
        discarded = {entry for entry in group if entry.is_discarded}
        wanted = [entry.event for entry in group if entry not in discarded]
        verdicts = iter(await self._store.apply_group(wanted, deadline, calls))
        return [Discarded() if entry in discarded else next(verdicts) for entry in group]

    async def _mark_discarded(self, group: list[Entry]) -> None:
        """Set `is_discarded` for a group's entries. Safe to cancel."""
        if self._find_discarded is None:
            return
        if group[0].low_priority:
            # An operator can discard an event that has failed before at any moment, so each try asks again.
            asked = [entry for entry in group if not entry.is_requested]
        elif self.has_handler and any(entry.is_discarded is None for entry in group):
            # Other events can only have been discarded before they arrived, so one query serves later groups too.
            # Without a handler they need none, because storing them changes none of the user's rows.
            upcoming = (*group, *islice(self._waiting, LARGEST_GROUP - len(group)))
            asked = [entry for entry in upcoming if entry.is_discarded is None and not entry.low_priority]
        else:
            return
        discarded = await self._find_discarded([entry.event.event_id for entry in asked])
        for entry in asked:
            entry.is_discarded = bool(entry.is_discarded) or entry.event.event_id in discarded

    def _on_transaction_done(self, calls: HandlerCalls | None, task: asyncio.Task[list[Verdict]]) -> None:
        group = self._running.pop(task)
        error: Exception | None = None
        try:
            results = [TryResult(verdict) for verdict in task.result()]
        except asyncio.CancelledError as cancelled:
            error = unconfirmed_behind(cancelled) or NotCommitted(None, Kind.RETRY, Stage.OPENING, "it was cancelled")
        except Exception as failure:  # noqa: BLE001 - it belongs to the callers
            error = failure
        if calls is not None:
            self._sizer.update(calls, error)
            if self._observer is not None:
                for event, took_s in calls.durations:
                    self._observer.called(event, took_s)
        if error is None:
            self._decide(group, results)
        else:
            self._on_group_failed(group, calls, error)
        # After the callers have had their turn, so that their next events can join the next group.
        asyncio.get_running_loop().call_soon(self._start_transactions)

    def _on_group_failed(self, group: list[Entry], calls: HandlerCalls | None, error: Exception) -> None:
        if isinstance(error, CommitUnconfirmed):
            fields = {"errno": error.errno, "connection_id": error.connection_id, "reason": str(error)}
            rows = [{"event_id": entry.event.event_id, "task_id": entry.event.task_id, **fields} for entry in group]
            log_each(__name__, "warning", "commit unconfirmed", rows)
        elif isinstance(error, NotCommitted) and error.errno == DEADLOCK and calls is not None:
            self._shrink_groups(group)
        suspects = set() if calls is None else {event.event_id for event in calls.current}
        waiting_task_ids = {entry.event.task_id for entry in self._waiting}
        if calls is not None and calls.was_stuck(error):
            for entry in (*group, *self._waiting):
                # A sole suspect is the stuck event itself, and not one of those behind it.
                entry.short_try = not entry.low_priority and suspects != {entry.event.event_id}
        results = []
        for entry in group:
            suspect = _count_fellow_suspects(entry, suspects)
            has_later_event = entry.event.task_id in waiting_task_ids
            results.append(TryResult(error, group_size=len(group), suspect=suspect, has_later_event=has_later_event))
        self._decide(group, results)
        self._expire_waiting_entries()  # if an outage has begun, no other event is tried

    def _shrink_groups(self, victim: list[Entry]) -> None:
        before = self._sizer.deadlock_limit.events
        self._sizer.deadlock_limit.note_deadlock(sum(entry.function is not None for entry in victim) or len(victim))
        if (after := self._sizer.deadlock_limit.events) < before:
            _log.warning("smaller batches after a deadlock", batch_size=after, todo=_DEADLOCK_ADVICE)

    def _expire_waiting_entries(self) -> None:
        conditions = self._conditions()
        late = {entry for entry in self._waiting if conditions.now > entry.start_by or conditions.forbid_retry(entry)}
        if late:
            expired = [entry for entry in self._waiting if entry in late]
            self._waiting = deque(entry for entry in self._waiting if entry not in late)
            timeout = QueueTimeout(None, Kind.RETRY, Stage.OPENING, "it waited behind other events")
            self._decide(expired, [TryResult(timeout)] * len(expired))

    def _conditions(self) -> Conditions:
        is_draining = self._closed or self._draining.is_set()
        return Conditions(self.clock.now(), is_draining, self.health.outage, self._jitter())

    def _decide(self, entries: list[Entry], results: list[TryResult]) -> None:
        conditions = self._conditions()
        to_retry: list[Entry] = []
        final: dict[tuple[_Caller, FinalDecision], list[Entry]] = {}
        for entry, result in zip(entries, results, strict=True):
            failure = None if isinstance(result.verdict, Applied) else self._record_failure(entry, result)
            decision = decide(entry, result, conditions)
            entry.sent = isinstance(decision, Acknowledge)
            if not isinstance(decision, TryAgain):
                final.setdefault((entry.caller, decision), []).append(entry)
                continue
            entry.largest_group = decision.largest_group
            if decision.largest_group == 1:
                entry.low_priority, entry.short_try = True, False
            # Without a failure of its own, the entry only repeats because its group has failed, and needs no delay.
            if failure is None:
                self.tally.alone_after_group += int(decision.largest_group == 1)
            else:
                entry.schedule(conditions.now, decision.delay_s)
                _log_retry(entry, failure, decision.delay_s)
            to_retry.append(entry)
        self._waiting.extendleft(reversed(to_retry))
        for (caller, decision), decided in final.items():
            # Only an event with a lease may begin an outage, because the pause exists to save deliveries' attempts.
            if isinstance(decision, Pause) and decided[0].epoch:
                self.health.record_failed(decision.error)
            elif isinstance(decision, Acknowledge):
                self.health.record_stored(entry.event.event_id for entry in decided)
            caller.decided.put_nowait((decision, decided))

    def _record_failure(self, entry: Entry, result: TryResult) -> CommitUnconfirmed | NotCommitted | None:
        failure = entry.count_failure(result)
        # Once an event is in doubt, each further failure of the database counts as an unconfirmed COMMIT, even if
        # `failure` is None: the earlier COMMIT may still be stalled, and hold the row locks for which this try has
        # waited in vain. But a try that has reached a call was past these locks.
        may_be_stalled = entry.in_doubt and result.suspect is None
        if may_be_stalled and entry.epoch and isinstance(result.verdict, CommitUnconfirmed | NotCommitted):
            self.health.record_unconfirmed(entry.event, result.verdict)
        elif result.suspect or (isinstance(result.verdict, EventRefused) and not result.is_group_failure):
            # This event's call has failed, or the event was refused, so its outcome is known.
            self.health.record_settled([entry.event.event_id])
        return failure


def _count_fellow_suspects(entry: Entry, suspects: set[str]) -> int | None:
    if not suspects:
        return None
    return len(suspects) if entry.event.event_id in suspects else 0


def _log_retry(entry: Entry, failure: CommitUnconfirmed | NotCommitted, delay_s: float) -> None:
    outcome = Outcome.UNCONFIRMED if entry.in_doubt else Outcome.UNAVAILABLE
    row = {
        "event_id": entry.event.event_id,
        "outcome": str(outcome),
        "tries": entry.tries,
        **failure_log_fields(failure),
    }
    # A lost connection says nothing about the event. If the database is unavailable, another line says so once.
    level = "debug" if failure.kind is Kind.RECONNECT and not entry.in_doubt else "warning"
    log_each(__name__, level, "trying event again", [row | {"delay_s": round(delay_s, 3)}])
