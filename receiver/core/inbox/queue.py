"""The in-memory queue that batches result events into transactions, and tries them again after a failure.

A try gives each event a *verdict*, `Applied` or an exception, which `decide` turns into a decision.

`pending` chooses the events of each transaction. Those that need a call take effect in the order of their arrival. One
only *steps aside* if it is refused, or if its own call fails. It is then released with a delay, so that it waits in
Orbit and holds up nothing here. One that is *blocked*, as by a row that a nightly job has locked, keeps its position.

A try that was cancelled before its COMMIT, or never began, gets a `NotCommitted` with `Kind.RETRY` and `Stage.OPENING`,
so that no event is blamed.

Times are those of the lease clock, except for a transaction's deadline, which is on the loop's clock.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from contextlib import aclosing
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Self

from orbit.error_numbers import DEADLOCK
from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage, unconfirmed_behind
from orbit.mysql.group_commit import GroupTally
from orbit.runtime import lease_clock
from orbit.runtime.progress import idle, watched
from receiver.core.inbox import failures
from receiver.core.inbox.aside import CircuitBreaker, HandOvers
from receiver.core.inbox.attempts import ATTEMPTS, FIRST_DELIVERIES
from receiver.core.inbox.batch import LIMITS
from receiver.core.inbox.calls.rescheduled import NO_TURN, Rescheduled
from receiver.core.inbox.calls.run import HandlerCalls, function_of, unknown_type_failure
from receiver.core.inbox.capacity import HORIZON_S, Capacity
from receiver.core.inbox.decision import (
    LARGEST_BATCH,
    Acknowledge,
    Conditions,
    FinalDecision,
    Pause,
    QueueTimeout,
    TryAgain,
    TryResult,
    TypeHangs,
    decide,
    is_blocked,
    verdict_of,
)
from receiver.core.inbox.entry import Caller, Entry
from receiver.core.inbox.health import Health
from receiver.core.inbox.lag import OTHER_SESSION, Lag, LagCause, LagMeter
from receiver.core.inbox.lookups import FindDiscarded, mark_discarded, mark_stored
from receiver.core.inbox.outcome import Applied, Discarded
from receiver.core.inbox.pending import Pending
from receiver.core.inbox.sizing import BatchSizer
from receiver.core.inbox.store import STORE_TIMEOUT_S

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Sequence

    from orbit.protocol.events.event import Event
    from receiver.core.inbox.clock import LeaseClock
    from receiver.core.inbox.store import Store, Verdict


class InboxQueue:
    """Stores events with up to `transactions` at a time. Its callers keep to `capacity`. Use it with `async with`.

    A transaction frees its place when its calls have returned, so that the next one need not wait for its fence and
    COMMIT. Up to `spare_transactions` can be finishing in that way. One with calls has `budget_s`.

    A queue whose deliveries come `in_order` keeps that order when it gives one back: it gives back all, until
    `rewound` is called. In one that is `sequential`, as for a command, no event overtakes another at all.

    When `draining` is set, running transactions finish, and events that wait are released. The events that
    `find_discarded` names are not stored. `handed_over` is set when the deliveries were left to other receivers.
    """

    def __init__(
        self,
        store: Store,
        transactions: int = 1,
        *,
        spare_transactions: int = 0,
        batch_size: int | None = None,
        budget_s: float = STORE_TIMEOUT_S,
        draining: asyncio.Event | None = None,
        find_discarded: FindDiscarded | None = None,
        in_order: bool = False,
        sequential: bool = False,
        clock: LeaseClock = lease_clock,
        jitter: Callable[[], float] = random.random,
    ) -> None:
        self.clock = clock
        self.health = Health(clock, jitter)
        self.tally = GroupTally()
        self.in_order = in_order
        self.handed_over = asyncio.Event()
        self._sequential = sequential
        self._jitter = jitter
        self._store = store
        self._transactions = 1 if sequential else transactions
        self._spare_transactions = spare_transactions
        self._budget_s = budget_s
        self._draining = draining or asyncio.Event()
        self._find_discarded = find_discarded
        batch_size = min(batch_size or LARGEST_BATCH, LARGEST_BATCH)
        self._sizer = BatchSizer(batch_size)
        self._pending = Pending(
            store.on_result,
            self._sizer,
            self._start_soon,
            batch_size=batch_size,
            transactions=self._transactions,
            sequential=sequential,
        )
        self._capacity = Capacity(self._transactions)
        self._breaker = CircuitBreaker()
        self._hand_overs = HandOvers()
        self._lag = LagMeter()
        self._on_parked: Callable[[], object] = lambda: None
        self._low_priority: set[Entry] = set()
        """Only those that are leased from Orbit."""
        self._running: dict[asyncio.Task[list[Verdict]], list[Entry]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._context = copy_context()
        """That of the latest `put`. A call can wake the queue too, and must not pass its variables on to the next."""
        self._is_start_due = self._is_giving_back = self._closed = False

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

    def capacity(self) -> int:
        """Return how many deliveries to hold now.

        Those with a low priority have as much room again, to themselves. Parked ones take none, or a backlog under one
        name would keep the other results in Orbit.
        """
        deliveries = self._capacity.deliveries
        return deliveries + min(len(self._low_priority), deliveries) + len(self._pending.parked)

    def watch_capacity(self, on_change: Callable[[], object]) -> None:
        """Call `on_change` when entries are parked, which raises the capacity although none arrives or ends."""
        self._on_parked = on_change

    def read_lag(self) -> Lag | None:
        """Return how long the oldest result in the line has waited, and what has lately taken the most time."""
        if (oldest := self._pending.oldest_in_line) is None:
            return None
        age_s = time.time() - oldest.event.occurred_at.timestamp()
        first = next(iter(self._pending.line))
        running_s = 0 if first.place is None else asyncio.get_running_loop().time() - first.place.moved_at
        lag = self._lag.read(age_s, self._lag_cause_of(first.event), running_s, self.clock.now())
        # A long call that nobody waits for is no lag.
        return lag if len(self._pending.line) > 1 or lag.cause == OTHER_SESSION else None

    def _lag_cause_of(self, event: Event) -> LagCause:
        function = function_of(self._store.on_result, event)
        return LagCause(event.handler or "", (function and function.line) or "")

    def knows_task_type(self, event: Event) -> bool:
        return unknown_type_failure(self._store.on_result, event) is None

    async def put(self, entries: Sequence[Entry]) -> AsyncGenerator[tuple[FinalDecision, list[Entry]]]:
        """Add events, and yield each final decision with its entries, without waiting for the others.

        Use it with `aclosing`. Safe to cancel: a transaction that has begun goes on; see `Entry.unconfirmed`.
        """
        if self._closed:
            raise RuntimeError("the queue is closed")
        caller, undecided, now = Caller(), len(entries), self.clock.now()
        self._context = copy_context()
        self._lag.note_arrival(now, was_empty=not self._pending.line)
        for entry in entries:
            entry.caller = caller
            entry.function = function_of(self._store.on_result, entry.event)
            if entry.function is None and not self.knows_task_type(entry.event):
                is_new = self.in_order and not entry.low_priority
                entry.hands_over = is_new and self._hand_overs.is_due(entry.event, now)
                entry.low_priority = not entry.hands_over
            entry.schedule(now)
            self._pending.add(entry)
            if entry.low_priority and entry.epoch:
                self._low_priority.add(entry)
        self._start_soon()
        try:
            while undecided:
                with idle():  # each transaction is watched itself
                    decision, decided = await caller.decided.get()
                undecided -= len(decided)
                self._on_left(decided)
                yield decision, decided
        finally:
            caller.has_left = True
            if undecided:
                self._on_left(entries)
                self._give_up_waiting([entry for entry in self._pending if entry.caller is caller])

    def _on_left(self, entries: Sequence[Entry]) -> None:
        self._low_priority.difference_update(entries)
        if not self._low_priority:
            self._pending.without_call.forget_retries()

    def give_back(self) -> None:
        """Release all events that wait, so that another receiver can take them."""
        self._give_up_waiting(list(self._pending))

    def rewound(self) -> None:
        """Take events again. Orbit has all that were given back, and sends the oldest one next."""
        self._is_giving_back = False

    async def apply(self, event: Event, *, deadline: float, is_requested: bool = False) -> Applied:
        """Store one event that is not leased from Orbit, such as one whose retry an operator has requested.

        An event that `is_requested` runs alone, because if a batch failed, the handler would be called for it a second
        time.

        Raises EventRefused, and Undecided after a failure of the database. Safe to cancel. If the event may have been
        committed, the CancelledError has a CommitUnconfirmed as its cause, which `unconfirmed_behind` finds.
        """
        entry = Entry(event=event, deadline=deadline)
        if is_requested:
            entry.is_requested, entry.low_priority, entry.largest_batch = True, True, 1
        try:
            async with aclosing(self.put([entry])) as decisions:
                decision, _ = await anext(decisions)
        except asyncio.CancelledError as cancelled:
            cause = CommitUnconfirmed(errno=None, connection_id=0) if entry.unconfirmed else None
            raise cancelled from cause
        if isinstance(verdict := verdict_of(decision), Exception):
            raise verdict
        return verdict

    def _start_soon(self) -> None:
        """Wait for the callers, so that their next events can join the next batch."""
        if not self._is_start_due:
            self._is_start_due = True
            asyncio.get_running_loop().call_soon(self._start_transactions)

    def _start_transactions(self, *, overdue: bool = False) -> None:
        self._is_start_due = False
        loop, now = asyncio.get_running_loop(), self.clock.now()
        self._take_out_untried(now)
        while not self._closed and self._has_free_place():
            if not (batch := self._pending.take_next(self._running.values(), now, overdue=overdue)):
                break
            batch[0].start_timeout(now)
            deadline = loop.time() + self._time_for(batch, now)
            calls = self._create_calls(batch, deadline)
            task = self._context.run(loop.create_task, self._store_batch(batch, deadline, calls), name="receiver-store")
            task.add_done_callback(partial(self._on_transaction_done, calls, now))
            self._running[task] = batch
            self.tally.count(len(batch))
        if self._timer is None and self._pending:
            self._timer = loop.call_later(LIMITS.patience_s, self._on_timer)

    def _take_out_untried(self, now: float) -> None:
        """Decide about the entries that get no try in this process now."""
        first = next(iter(self._pending.line), None)
        if first is not None and first.hands_over and not self._is_giving_back:
            self._hand_overs.note(first.event)
            self.handed_over.set()
            self.give_back()
        elif self._is_giving_back:
            self.give_back()
        elif self._breaker:
            new = (entry for entry in self._pending.line.waiting if entry.epoch and not entry.low_priority)
            hanging = [entry for entry in new if not entry.was_opened and self._breaker.is_open(entry.event, now)]
            failure = TypeHangs(None, Kind.RETRY, Stage.OPENING, "the last calls for its type of task have timed out")
            self._decide(hanging, [TryResult(failure)] * len(hanging))

    def _has_free_place(self) -> bool:
        places = (batch[0].place for batch in self._running.values())
        finishing = sum(place is not None and place.has_returned for place in places)
        return len(self._running) < self._transactions + min(finishing, self._spare_transactions)

    def _time_for(self, batch: list[Entry], now: float) -> float:
        """A call has its whole time, unless that would outlast a lease which nobody renews."""
        has_call = batch[0].is_in_line and any(entry.function is not None for entry in batch)
        if has_call and (batch[0].is_renewed or not batch[0].epoch):
            return self._budget_s
        budget_s = self._budget_s if self._sequential else min(self._budget_s, STORE_TIMEOUT_S)
        return min(budget_s, min(entry.deadline for entry in batch) - now)

    def _on_timer(self) -> None:
        self._timer = None
        self._expire_waiting_entries()
        if not self.in_order:
            self._hand_back_surplus()
        self._start_transactions(overdue=True)

    def _create_calls(self, batch: list[Entry], deadline: float) -> HandlerCalls | None:
        if self._store.on_result is None:
            return None
        return HandlerCalls(
            self._store.on_result,
            deadline,
            batched=len(batch) > 1,
            place=batch[0].place,
            runs_alone=batch[0].needs_turn_first,
            kills_overdue=batch[0].is_renewed,
        )

    @watched("inbox")
    async def _store_batch(self, batch: list[Entry], deadline: float, calls: HandlerCalls | None) -> list[Verdict]:
        # The context variable needs no reset, because this coroutine has an asyncio task of its own.
        ATTEMPTS.set({entry.event.event_id: entry.attempt for entry in batch})
        FIRST_DELIVERIES.set({entry.event.event_id for entry in batch if entry.epoch == 1})
        now = asyncio.get_running_loop().time
        if self._find_discarded is not None:
            await mark_discarded(
                self._find_discarded, batch, self._pending, has_handler=self.has_handler, budget_s=deadline - now()
            )
        if self.has_handler and self._store.expects_duplicates:
            await mark_stored(self._store, self._pending, budget_s=deadline - now())
        discarded = {entry for entry in batch if entry.is_discarded}
        wanted = [entry.event for entry in batch if entry not in discarded]
        verdicts = iter(await self._store.apply_batch(wanted, deadline, calls))
        return [Discarded() if entry in discarded else next(verdicts) for entry in batch]

    def _on_transaction_done(
        self, calls: HandlerCalls | None, started_at: float, task: asyncio.Task[list[Verdict]]
    ) -> None:
        batch, now = self._running.pop(task), self.clock.now()
        if (place := batch[0].place) is not None:
            self._pending.line.close(place)
        error: Exception | None = None
        try:
            results = [TryResult(verdict) for verdict in task.result()]
        except asyncio.CancelledError as cancelled:
            error = unconfirmed_behind(cancelled) or NotCommitted(None, Kind.RETRY, Stage.OPENING, "it was cancelled")
        except Exception as failure:  # noqa: BLE001 - it belongs to the callers
            error = failure
        if calls is not None:
            self._note_calls(batch, calls, error, now - started_at)
        if not isinstance(error, Rescheduled):
            self._pending.note_retry(batch, now - started_at, now, has_failed=error is not None)
            if error is None or calls is None or not calls.was_stuck(error):  # that says nothing about the other events
                decided = batch if error is None else batch[:1]  # the rest of a failed batch is tried again
                batches = sum(1 / self._pending.full_batch(entry) for entry in decided)
                self._capacity.note(len(decided), batches, started_at, now)
        if error is None:
            self._decide(batch, results)
        else:
            self._on_batch_failed(batch, calls, error)
        self._start_soon()

    def _note_calls(self, batch: list[Entry], calls: HandlerCalls, error: Exception | None, took_s: float) -> None:
        now = self.clock.now()
        self._sizer.update(calls, error)
        if calls.has_met_other_session:
            self._lag.note_time(OTHER_SESSION, took_s, now)
        elif calls.durations:
            # A batch's time is counted for its slowest call, because finding the function of each would cost more.
            slowest, _ = max(calls.durations, key=lambda duration: duration[1])
            self._lag.note_time(self._lag_cause_of(slowest), sum(seconds for _, seconds in calls.durations), now)
        if calls.has_timed_out:
            self._breaker.note_timeout(calls.current[0], now, is_retry=batch[0].low_priority)
        elif error is None and self._breaker:
            for event, _ in calls.durations:
                self._breaker.note_return(event)
        if isinstance(error, Rescheduled) and error.reason == NO_TURN and calls.durations:
            batch[0].needs_turn_first = batch[0].names is None

    def _on_batch_failed(self, batch: list[Entry], calls: HandlerCalls | None, error: Exception) -> None:
        if isinstance(error, CommitUnconfirmed):
            failures.log_unconfirmed(batch, error)
        elif isinstance(error, NotCommitted) and error.errno == DEADLOCK and calls is not None:
            failures.note_deadlock(self._sizer, batch, self._running.values())
        self._decide(batch, failures.results_of(batch, calls, error, self._pending.without_call))
        self._expire_waiting_entries()  # if an outage has begun, no other event is tried

    def _expire_waiting_entries(self) -> None:
        """Release the entries whose next try may no longer begin."""
        conditions = self._conditions()
        late = [entry for entry in self._pending if conditions.now > entry.start_by or conditions.forbid_retry(entry)]
        self._give_up_waiting(late)

    def _hand_back_surplus(self) -> None:
        """After a slowdown, let other receivers have what cannot begin soon."""
        held = sum(1 for _ in self._pending) + sum(map(len, self._running.values())) - len(self._pending.parked)
        waiting_since, low = self.clock.now() - HORIZON_S, len(self._low_priority)
        for low_priority, count in ((False, held - low), (True, low)):
            if (surplus := count - self._capacity.deliveries) > 0:
                self._give_up_waiting(self._pending.surplus(surplus, waiting_since, low_priority=low_priority))

    def _give_up_waiting(self, entries: list[Entry]) -> None:
        if entries:
            timeout = QueueTimeout(None, Kind.RETRY, Stage.OPENING, "it waited behind other events")
            self._decide(entries, [TryResult(timeout)] * len(entries))

    def _conditions(self) -> Conditions:
        is_draining = self._closed or self._draining.is_set()
        return Conditions(self.clock.now(), is_draining, self.health.outage, self._jitter())

    def _decide(self, entries: list[Entry], results: list[TryResult]) -> None:
        conditions = self._conditions()
        to_retry: list[Entry] = []
        final: dict[tuple[Caller, FinalDecision], list[Entry]] = {}
        for entry, result in zip(entries, results, strict=True):
            failure = None if isinstance(result.verdict, Applied) else failures.record(self.health, entry, result)
            has_position = self.in_order and entry.is_in_line and not entry.low_priority
            entry.is_blocked = has_position and is_blocked(entry, result)
            decision = decide(entry, result._replace(keeps_position=entry.is_blocked), conditions)
            entry.sent = isinstance(decision, Acknowledge)
            is_undecided = result.is_batch_failure or isinstance(result.verdict, QueueTimeout | Rescheduled)
            if entry.low_priority and not (entry.is_in_line or is_undecided):
                self._pending.without_call.note_retry(has_succeeded=entry.sent)
            if isinstance(decision, TryAgain):
                self._prepare_retry(entry, decision, failure, conditions.now)
                to_retry.append(entry)
            else:
                final.setdefault((entry.caller, decision), []).append(entry)
        self._pending.put_back(to_retry)
        if not self._pending.parked.isdisjoint(to_retry):
            self._on_parked()
        self._conclude(final)
        self._give_up_waiting([entry for entry in to_retry if entry.caller.has_left])

    def _prepare_retry(
        self, entry: Entry, decision: TryAgain, failure: CommitUnconfirmed | NotCommitted | None, now: float
    ) -> None:
        """A batch's entries share `now`, so that they are due together, and stay one batch."""
        entry.largest_batch = decision.largest_batch
        if decision.largest_batch == 1 and not entry.is_in_line:
            entry.low_priority = True
            if entry.epoch and not entry.caller.has_left:
                self._low_priority.add(entry)
        # Without a failure of its own, the entry only repeats because its batch has failed, and needs no delay.
        if failure is None:
            self.tally.alone_after_group += int(decision.largest_batch == 1)
        else:
            entry.schedule(now, decision.delay_s)
            failures.log_retry(entry, failure, decision.delay_s)

    def _conclude(self, final: dict[tuple[Caller, FinalDecision], list[Entry]]) -> None:
        given_back: list[Entry] = []
        for (caller, decision), decided in final.items():
            if isinstance(decision, Acknowledge):
                self.health.record_stored(entry.event.event_id for entry in decided)
            # Only an event with a lease may begin an outage, because the pause exists to save deliveries' attempts.
            elif decided[0].epoch:
                given_back += () if decision.delay_s else decided
                if isinstance(decision, Pause):
                    self.health.record_failed(decision.error)
            caller.decided.put_nowait((decision, decided))
        if given_back and self.in_order:
            self._is_giving_back = True
            self._pending.line.revoke_behind(given_back)
            self._start_soon()
        self._pending.remove([entry for decided in final.values() for entry in decided])
