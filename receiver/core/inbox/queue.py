"""The in-memory queue that batches result events into transactions, and tries them again after a failure.

A try gives each event a *verdict*, `Applied` or an exception, which `decide` turns into a decision.

A handler can get stuck, as on a row that a nightly job has locked. Its event is then *blocked*: when the lock's timeout
ends the try, the event is released, so that it waits in Orbit and holds up nothing here. Other events may need locked
rows too, and each would wait for that timeout. So those in the queue at that moment get a *short try*: their calls are
interrupted as soon as they take unusually long, and they count as blocked too. So do those that arrive right
afterwards, because a receiver with a small capacity has left them in Orbit. Only calls that can share a transaction get
short tries, because no other code is ever repeated for a neighbour's sake.

A try that was cancelled before its COMMIT, or never began, gets a `NotCommitted` with `Kind.RETRY` and `Stage.OPENING`,
so that no event is blamed.

Times are those of the lease clock, except for a transaction's deadline, which is on the loop's clock.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self

from orbit.error_numbers import DEADLOCK
from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage, unconfirmed_behind
from orbit.mysql.group_commit import GroupTally
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger, log_each
from orbit.runtime.progress import idle, watched
from receiver.core.inbox.attempts import ATTEMPTS
from receiver.core.inbox.blameless import NO_TURN, Blameless
from receiver.core.inbox.calls import HandlerCalls, function_of, unknown_type_failure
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
    decide,
    verdict_of,
)
from receiver.core.inbox.entry import Caller, Entry
from receiver.core.inbox.habit import Habit
from receiver.core.inbox.health import Health
from receiver.core.inbox.lookups import FindDiscarded, mark_discarded, mark_stored
from receiver.core.inbox.outcome import Applied, Discarded, EventRefused, Outcome, failure_log_fields
from receiver.core.inbox.sizing import BatchSizer
from receiver.core.inbox.store import STORE_TIMEOUT_S
from receiver.core.inbox.waiting import LIMITS, WaitingEntries

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Sequence

    from orbit.protocol.events.event import Event
    from receiver.core.inbox.clock import LeaseClock
    from receiver.core.inbox.store import Store, Verdict

_DEADLOCK_ADVICE: Final = "if your application gets error 1213 on the handler's rows, set RECEIVER_BATCH_SIZE=1"
_DRAIN_PATIENCE_S: Final = 4.0
"""A call that gets its turn later than this could outlast a drain of 10 s, and its event would then lose an attempt."""
_CROWDED_S: Final = 300.0
"""A call that does not get its turn within the lease is cut off at its first statement. For so long after that, calls
that run alone wait before they begin. That must end, because their work before a statement then takes the turn too."""

_LOGGER: Final = "receiver.inbox.queue"  # users' filters know this name
_log: Final = get_logger(_LOGGER)


class InboxQueue:
    """Stores events with up to `transactions` at a time. Its callers keep to `capacity`. Use it with `async with`.

    A call with its own transaction frees its place when it returns, so that the next one need not wait for its fence
    and COMMIT. Up to `spare_transactions` can be finishing in that way.

    When `draining` is set, running transactions finish unless their turn comes too late, and events that wait are
    released. The events that `find_discarded` names are not stored.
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
        clock: LeaseClock = lease_clock,
        jitter: Callable[[], float] = random.random,
    ) -> None:
        self.clock = clock
        self.health = Health(clock, jitter)
        self.tally = GroupTally()
        self._jitter = jitter
        self._store = store
        self._transactions = 1 if in_order else transactions
        self._spare_transactions = spare_transactions
        self._finishing: set[asyncio.Task[list[Verdict]]] = set()
        self._budget_s = budget_s
        self._draining = draining or asyncio.Event()
        self._find_discarded = find_discarded
        batch_size = min(batch_size or LARGEST_BATCH, LARGEST_BATCH)
        self._sizer = BatchSizer(batch_size)
        self._waiting = WaitingEntries(
            self._sizer, self._habit_of, batch_size=batch_size, transactions=self._transactions, in_order=in_order
        )
        self._capacity = Capacity(self._transactions)
        self._low_priority: set[Entry] = set()
        """Only those that are leased from Orbit."""
        self._blocked_at = -math.inf
        """When the latest transaction has ended, if it was stuck, or was a short try that has failed."""
        self._crowded_until = -math.inf
        self._running: dict[asyncio.Task[list[Verdict]], list[Entry]] = {}
        self._calls: dict[asyncio.Task[list[Verdict]], HandlerCalls] = {}
        self._ending_waits: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False

    async def __aenter__(self) -> Self:
        self._ending_waits = asyncio.create_task(self._end_waits_in_drain(), name="receiver-drain")
        return self

    async def __aexit__(self, *_: object) -> None:
        """Cancel the running transactions. Nobody waits for them, and their events come again."""
        self._closed = True
        tasks: list[asyncio.Task[Any]] = [*self._running, *filter(None, [self._ending_waits])]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def _end_waits_in_drain(self) -> None:
        await self._draining.wait()
        await asyncio.sleep(_DRAIN_PATIENCE_S)
        while self._calls:
            for task, calls in self._calls.items():
                if calls.is_waiting_for_turn and not task.cancelling():
                    task.cancel()
            await asyncio.sleep(LIMITS.patience_s)

    @property
    def has_handler(self) -> bool:
        return self._store.on_result is not None

    def capacity(self) -> int:
        """Return how many deliveries to hold now. Those with a low priority have as much room again, to themselves."""
        return self._capacity.deliveries + min(len(self._low_priority), self._capacity.deliveries)

    def _habit_of(self, entry: Entry) -> Habit:
        on_result = self._store.on_result
        needs_call = entry.function is not None and not entry.is_stored
        return on_result.habit_of(entry.event) if on_result is not None and needs_call else Habit.SHARES

    def _may_cut_short(self, entry: Entry) -> bool:
        return not entry.low_priority and self._habit_of(entry) is Habit.SHARES

    def _is_quick_writer(self, entry: Entry) -> bool:
        is_quick = entry.function is None or self._sizer.is_quick(entry.event)
        return is_quick and self._habit_of(entry) is Habit.SHARES

    def knows_task_type(self, event: Event) -> bool:
        return unknown_type_failure(self._store.on_result, event) is None

    async def put(self, entries: Sequence[Entry]) -> AsyncGenerator[tuple[FinalDecision, list[Entry]]]:
        """Add events, and yield each final decision with its entries, without waiting for the others.

        Use it with `aclosing`. Safe to cancel: a transaction that has begun goes on; see `Entry.unconfirmed`.
        """
        if self._closed:
            raise RuntimeError("the queue is closed")
        caller, undecided, now = Caller(), len(entries), self.clock.now()
        for entry in entries:
            entry.caller = caller
            entry.function = function_of(self._store.on_result, entry.event)
            entry.low_priority |= entry.function is None and not self.knows_task_type(entry.event)
            entry.short_try = now - self._blocked_at < HORIZON_S and self._may_cut_short(entry)
            entry.schedule(now)
            if entry.low_priority and entry.epoch:
                self._low_priority.add(entry)
        self._waiting.add(entries)
        asyncio.get_running_loop().call_soon(self._start_transactions)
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

    def _on_left(self, entries: Sequence[Entry]) -> None:
        self._low_priority.difference_update(entries)
        if not self._low_priority:
            self._waiting.forget_retries()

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

    def _start_transactions(self, *, overdue: bool = False) -> None:
        """Unless `overdue`, a small batch waits while another transaction runs."""
        loop, now = asyncio.get_running_loop(), self.clock.now()
        while self._waiting and not self._closed and self._has_free_place():
            if self._running and not overdue and not self._waiting.has_enough_for_batch():
                break
            if not (batch := self._waiting.take_batch(self._running.values(), now)):
                break
            batch[0].start_timeout(now)
            deadline = loop.time() + min(self._budget_s, min(entry.deadline for entry in batch) - now)
            calls = self._create_calls(batch, deadline)
            task = loop.create_task(self._store_batch(batch, deadline, calls), name="receiver-store")
            task.add_done_callback(partial(self._on_transaction_done, now))
            if calls is not None:
                self._calls[task] = calls
                if self._spare_transactions and self._habit_of(batch[0]) is Habit.OWN_TRANSACTION:
                    calls.on_returned = partial(self._free_place, task)
            self._running[task] = batch
            self.tally.count(len(batch))
        if self._waiting and self._timer is None:
            self._timer = loop.call_later(LIMITS.patience_s, self._on_timer)

    def _has_free_place(self) -> bool:
        return len(self._running) < self._transactions + min(len(self._finishing), self._spare_transactions)

    def _free_place(self, task: asyncio.Task[list[Verdict]]) -> None:
        self._finishing.add(task)
        # After this transaction has sent its next statement, because it holds the user's rows meanwhile.
        asyncio.get_running_loop().call_soon(self._start_transactions)

    def _on_timer(self) -> None:
        self._timer = None
        self._expire_waiting_entries()
        self._hand_back_surplus()
        self._start_transactions(overdue=True)

    def _create_calls(self, batch: list[Entry], deadline: float) -> HandlerCalls | None:
        if self._store.on_result is None:
            return None
        for entry in batch:
            entry.short_try = entry.short_try and self._may_cut_short(entry)  # its habit may have changed
        short_s = self._sizer.short_try_s if all(entry.short_try for entry in batch) else None
        now = self.clock.now()
        return HandlerCalls(
            self._store.on_result,
            deadline,
            batched=len(batch) > 1,
            short_s=short_s,
            patience_s=min(entry.start_by for entry in batch) - now,
            shares_first=all(map(self._is_quick_writer, batch)),
            waits_first=now < self._crowded_until and self._habit_of(batch[0]) >= Habit.ALONE,
        )

    @watched("inbox")
    async def _store_batch(self, batch: list[Entry], deadline: float, calls: HandlerCalls | None) -> list[Verdict]:
        # The context variable needs no reset, because this coroutine has an asyncio task of its own.
        ATTEMPTS.set({entry.event.event_id: entry.attempt for entry in batch})
        now = asyncio.get_running_loop().time
        if self._find_discarded is not None:
            await mark_discarded(
                self._find_discarded, batch, self._waiting, has_handler=self.has_handler, budget_s=deadline - now()
            )
        if self.has_handler and self._store.expects_duplicates:
            await mark_stored(self._store, self._waiting, budget_s=deadline - now())
        discarded = {entry for entry in batch if entry.is_discarded}
        wanted = [entry.event for entry in batch if entry not in discarded]
        verdicts = iter(await self._store.apply_batch(wanted, deadline, calls))
        return [Discarded() if entry in discarded else next(verdicts) for entry in batch]

    def _on_transaction_done(self, started_at: float, task: asyncio.Task[list[Verdict]]) -> None:
        batch, calls = self._running.pop(task), self._calls.pop(task, None)
        self._finishing.discard(task)
        error: Exception | None = None
        try:
            results = [TryResult(verdict) for verdict in task.result()]
        except asyncio.CancelledError as cancelled:
            error = unconfirmed_behind(cancelled) or NotCommitted(None, Kind.RETRY, Stage.OPENING, "it was cancelled")
        except Exception as failure:  # noqa: BLE001 - it belongs to the callers
            error = failure
        if calls is not None:
            self._sizer.update(calls, error)
        if not isinstance(error, Blameless):
            self._note_speed(batch, calls, error, started_at)
        elif error.reason == NO_TURN and calls is not None and not calls.waits_first:
            self._crowded_until = self.clock.now() + _CROWDED_S
        if calls is not None and error is not None and calls.was_stuck(error):
            self._waiting.note_stuck(batch[0], calls.durations[-1][1], self.clock.now())
        if error is None:
            self._decide(batch, results)
        else:
            self._on_batch_failed(batch, calls, error)
        # After the callers have run, so that their next events can join the next batch.
        asyncio.get_running_loop().call_soon(self._start_transactions)

    def _note_speed(
        self, batch: list[Entry], calls: HandlerCalls | None, error: Exception | None, started_at: float
    ) -> None:
        was_stuck = error is not None and calls is not None and calls.was_stuck(error)
        if error is None or not batch[0].low_priority:
            is_blocked = was_stuck or (error is not None and all(entry.short_try for entry in batch))
            self._blocked_at = self.clock.now() if is_blocked else -math.inf
        if not was_stuck:  # that says nothing about the events behind it
            decided = batch if error is None else batch[:1]  # the rest of a failed batch is tried again
            self._capacity.note(len(decided), self._waiting.batches_of(decided), started_at, self.clock.now())

    def _on_batch_failed(self, batch: list[Entry], calls: HandlerCalls | None, error: Exception) -> None:
        if isinstance(error, CommitUnconfirmed):
            fields = {"errno": error.errno, "connection_id": error.connection_id, "reason": str(error)}
            rows = [{"event_id": entry.event.event_id, "task_id": entry.event.task_id, **fields} for entry in batch]
            log_each(_LOGGER, "warning", "commit unconfirmed", rows)
        elif isinstance(error, NotCommitted) and error.errno == DEADLOCK and calls is not None:
            self._on_deadlock(batch)
        suspects = set() if calls is None else {event.event_id for event in calls.current}
        waiting_task_ids = {entry.event.task_id for entry in self._waiting}
        if calls is not None and calls.was_stuck(error):
            for entry in (*batch, *self._waiting):
                # A sole suspect is the stuck event itself, and not one of those behind it.
                entry.short_try = self._may_cut_short(entry) and suspects != {entry.event.event_id}
        elif calls is not None and calls.may_have_met_lock:
            # Each half of a batch function's events would otherwise wait for the limit again.
            for entry in batch:
                entry.short_try = self._may_cut_short(entry)
        results = [
            TryResult(
                error,
                batch_size=len(batch),
                suspect=_count_fellow_suspects(entry, suspects),
                has_later_event=entry.event.task_id in waiting_task_ids,
                reached_handler=calls is not None and bool(calls.durations),
            )
            for entry in batch
        ]
        self._decide(batch, results)
        self._expire_waiting_entries()  # if an outage has begun, no other event is tried

    def _on_deadlock(self, victim: list[Entry]) -> None:
        before = self._sizer.deadlock_limit.events
        self._sizer.deadlock_limit.note_deadlock(sum(entry.function is not None for entry in victim) or len(victim))
        if (after := self._sizer.deadlock_limit.events) < before:
            # Single events deadlock whatever the batch size is. The winner is still running, if it is one of ours.
            had_batch = any(len(batch) > 1 for batch in (victim, *self._running.values()))
            advice = {"todo": _DEADLOCK_ADVICE} if had_batch else {}
            _log.warning("smaller batches after a deadlock", batch_size=after, **advice)

    def _expire_waiting_entries(self) -> None:
        self._give_up_waiting(self._waiting.take_expired(self._conditions()))

    def _hand_back_surplus(self) -> None:
        """After a slowdown, let other receivers have what cannot begin soon."""
        held = len(self._waiting) + sum(map(len, self._running.values()))
        waiting_since, low = self.clock.now() - HORIZON_S, len(self._low_priority)
        for low_priority, count in ((False, held - low), (True, low)):
            if (surplus := count - self._capacity.deliveries) > 0:
                self._give_up_waiting(self._waiting.take_surplus(surplus, waiting_since, low_priority=low_priority))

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
            failure = None if isinstance(result.verdict, Applied) else self._record_failure(entry, result)
            decision = decide(entry, result, conditions)
            entry.sent = isinstance(decision, Acknowledge)
            is_undecided = result.is_batch_failure or isinstance(result.verdict, QueueTimeout | Blameless)
            if entry.low_priority and not is_undecided:
                self._waiting.note_retry(has_succeeded=entry.sent)
            if not isinstance(decision, TryAgain):
                final.setdefault((entry.caller, decision), []).append(entry)
                continue
            entry.largest_batch = decision.largest_batch
            if decision.largest_batch == 1:
                entry.low_priority, entry.short_try = True, False
                if entry.epoch and not entry.caller.has_left:
                    self._low_priority.add(entry)
            # Without a failure of its own, the entry only repeats because its batch has failed, and needs no delay.
            if failure is None:
                self.tally.alone_after_group += int(decision.largest_batch == 1)
            else:
                entry.schedule(conditions.now, decision.delay_s)
                _log_retry(entry, failure, decision.delay_s)
            to_retry.append(entry)
        self._waiting.put_back(to_retry)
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
        elif result.suspect or (isinstance(result.verdict, EventRefused) and not result.is_batch_failure):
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
    log_each(_LOGGER, level, "trying event again", [row | {"delay_s": round(delay_s, 3)}])
