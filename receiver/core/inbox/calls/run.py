"""Runs the calls of the user's handler in one transaction of the inbox, and enforces their time limit.

The calls are timed by a `CallClock`, so a wait for their turn counts for nothing here.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeVar

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import BUDGET_SPENT, CommitUnconfirmed, Kind, NotCommitted, Stage
from orbit.runtime.exceptions import line_of
from orbit.runtime.logs import get_logger
from receiver.core.inbox.calls.abandoned import HandlerSession, kill_overdue, mark_session
from receiver.core.inbox.calls.clock import CallClock
from receiver.core.inbox.calls.left_rows import refusal_of_call, rows_left
from receiver.core.inbox.calls.rescheduled import NO_TURN, RUN_ALONE, Rescheduled
from receiver.core.inbox.calls.turn import Turn
from receiver.core.inbox.calls.witness import Witness
from receiver.core.inbox.outcome import TIMEOUT_ADVICE, HandlerFailed

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import BoundStatement, Transaction
    from orbit.protocol.events.event import Event
    from receiver.core.inbox.calls.profile import CallProfile
    from receiver.core.inbox.calls.turn import Place

T = TypeVar("T")

MIN_HANDLER_TIME_S: Final = 4.0
"""A timeout only counts as the handler's failure if the call had at least this many seconds. That leaves most of a
second of the transaction's time for connecting, and for our own statements."""
BATCH_LIMIT_S: Final = 1.0
"""The calls for a batch are interrupted after this time, because other transactions wait only 2 s for their rows."""
COMMIT_RESERVE_S: Final = 0.25
"""The end of the transaction's time that is kept for the COMMIT, and that the handler may not use."""
_MAX_REPEATS: Final = 10
"""Each can follow a wait of 2 s for the turn."""

_log: Final = get_logger("receiver.inbox.calls")  # users' filters know this name


class TransactionOutcome(NamedTuple):
    """How a transaction has ended. `committed` is None if its COMMIT got no answer, and no `Witness` has told.

    In that case, the session that got the COMMIT may still commit. `wait_sql`, unless it is empty, is a query that
    blocks until that session has committed or rolled back.
    """

    committed: bool | None
    wait_sql: str = ""


class Function(Protocol):
    """A user's function. With `batch`, one call takes all of its events in a transaction."""

    batch: bool

    @property
    def line(self) -> str | None:
        """The `file:number` at which it is defined, if that is known."""


class Span(NamedTuple):
    """The time of some work for these events: while it may have held locks on the user's rows, and without.

    It `is_shared` if it is done once however many events there are, like a batch function's call.
    """

    events: Sequence[Event]
    locked_s: float
    unlocked_s: float = 0.0
    is_shared: bool = False


class Statements(Protocol):
    """The statements of the handler's calls in one transaction. A *queued* one can outlast its call."""

    turn: Turn
    must_be_undoable: bool
    first_sent_at: float | None
    bulk_s: float
    """The time of the first statement and of the multi-row INSERTs that follow it, or 0 if it shared its round trip."""
    deadline: float
    """The clock's time at which the running call is cancelled, for a call that queues statements and never waits."""

    @property
    def queued_count(self) -> int: ...

    @property
    def queued_events(self) -> Sequence[Event]: ...

    @property
    def suspects(self) -> Sequence[Event]:
        """The events whose queued statement has failed, or was interrupted."""

    def locate_timeout(self, error: BaseException) -> BaseException:
        """Return an exception that points at the interrupted queued statement, or else `error`."""

    async def flush(self) -> None:
        """Send what is queued, and take the turn if it is due. Raises HandlerFailed and StatementFailed."""

    async def flush_last(self) -> None:
        """Like `flush`, if no write is to follow."""


class Dispatcher(Protocol):
    """Passes events to the user's functions, within the transaction that stores them.

    `receiver.core.handler.call.Handler` implements this.
    """

    @property
    def has_follow_ups(self) -> bool:
        """Whether `conclude` may write."""

    def function_for(self, event: Event) -> Function | None:
        """Return the function for an event, without calling it. Raises HandlerFailed for an unknown type of task."""

    def split(self, events: Sequence[Event]) -> Sequence[Sequence[Event]]:
        """Divide the events into one list for each call. Events that need no call are left out."""

    def profile_of(self, event: Event) -> CallProfile:
        """Return what is known of the calls for events like this one."""

    async def statements_of(self, transaction: Transaction) -> Statements: ...

    async def invoke(self, transaction: Transaction, events: Sequence[Event], waiting: list[Any]) -> None:
        """Make one call, and add it to `waiting` if it must learn how the transaction ends.

        Raises HandlerFailed and StatementFailed.
        """

    async def conclude(self, transaction: Transaction, events: Sequence[Event]) -> None:
        """Write the rows that follow from the events, such as a chain's next steps, after all the handler's calls.

        `events` includes those that needed no call.
        """

    async def finish(self, waiting: Sequence[Any], outcome: TransactionOutcome | None) -> None:
        """Tell the waiting calls how the transaction has ended. Raises nothing. Safe to cancel.

        With None, as after a cancellation, only free what the calls hold.
        """


def function_of(on_result: Dispatcher | None, event: Event) -> Function | None:
    try:
        return None if on_result is None else on_result.function_for(event)
    except HandlerFailed:
        return None


def unknown_type_failure(on_result: Dispatcher | None, event: Event) -> HandlerFailed | None:
    try:
        if on_result is not None:
            on_result.function_for(event)
    except HandlerFailed as error:
        return error
    return None


class HandlerCalls:
    """Runs one transaction with calls of the handler, until `deadline` on the loop's clock.

    `took_s` is the time of the calls that have succeeded. `current` has the events of the call that is running or has
    failed, be it by a statement that it had queued. `call_s` limits each call, by its events.

    A queue passes the transaction's `place` in its line. A wait for the turn moves the deadline. With `runs_alone`, the
    handler is only called once the transaction has the turn exclusively. With `kills_overdue`, a wait for a lock ends
    the sessions that a dead receiver has left; see `abandoned`.
    """

    def __init__(
        self,
        on_result: Dispatcher,
        deadline: float,
        *,
        batched: bool = False,
        call_s: Callable[[Sequence[Event]], float] | None = None,
        place: Place | None = None,
        runs_alone: bool = False,
        kills_overdue: bool = False,
    ) -> None:
        self._on_result = on_result
        self._deadline = deadline
        self._limit_s = BATCH_LIMIT_S if batched else math.inf
        self._call_s = call_s
        self._place = place
        self._runs_alone = runs_alone
        self._kills_overdue = kills_overdue
        self._clock = CallClock()
        self._now = self._clock.now
        self._created_at = self._now()
        self._budget_s = deadline - self._created_at
        self._allowed_s = 0.0
        self._receiver_name = ""
        self._session: HandlerSession | None = None
        self._turn: Turn | None = None
        self._overrun: BaseException | None = None
        """The exception that ended a call at its time limit, or None."""
        self._waiting: list[Any] = []
        self._called: list[Event] = []
        self._transaction: Transaction | None = None
        self._is_batch = place is not None and place.begins_early
        self.current: Sequence[Event] = ()
        self.took_s = 0.0
        self.has_timed_out = False
        """Whether the call for `current` has failed, because it has used up its time."""
        self.has_met_other_session = False
        """Whether the transaction has waited in vain for a lock."""
        self.spans: list[Span] = []
        """The work that has succeeded."""
        self.durations: list[tuple[Event, float]] = []
        """The first event and the seconds of each call, also of one that has failed."""

    async def transact(
        self,
        lane: Lane | LanePool,
        work: Callable[[Transaction], Awaitable[T]],
        receiver_name: str,
        witness: BoundStatement,
    ) -> T:
        """Like `Lane.run`, for a `work` that calls `handle`. Afterwards, pass the outcome to the waiting calls.

        `witness` is the query of a `Witness`. Raises HandlerFailed if a call has used up its time, and Rescheduled.
        """
        self._receiver_name = receiver_name
        repeats = 0
        while True:
            try:
                return await self._try_transaction(lane, work, Witness(witness))
            except Rescheduled as error:
                is_for_line = self._place is not None and error.reason == NO_TURN
                if is_for_line or self._is_batch or repeats == _MAX_REPEATS:
                    raise
            self._runs_alone, repeats = True, repeats + 1
            self._deadline = self._now() + self._budget_s  # the call is not to blame for the time of this try
            self._session, self.current, self.took_s = None, (), 0.0

    async def _try_transaction(
        self, lane: Lane | LanePool, work: Callable[[Transaction], Awaitable[T]], witness: Witness
    ) -> T:
        async def work_and_witness(transaction: Transaction) -> T:
            value = await work(transaction)
            if self._waiting:
                transaction.check_last(partial(witness.read, transaction))  # it shares the round trip of the fence
            return value

        outcome = self._turn = self._transaction = None
        self._called = []
        try:
            value = await self._run_transaction(lane, work_and_witness)
            outcome = TransactionOutcome(committed=True)
        except CommitUnconfirmed as error:
            if self._waiting:
                outcome = await _settle_for_callbacks(lane, witness, error)
            raise
        except Exception:
            outcome = TransactionOutcome(committed=False)
            self._raise_if_rows_are_left()
            raise
        finally:
            if self._waiting:
                waiting, self._waiting = self._waiting, []
                started_at = self._now()
                await self._on_result.finish(waiting, outcome)
                if outcome is not None and outcome.committed:
                    # This counts too, so that a batch function's slow callbacks make its batches smaller.
                    took_s = self._now() - started_at
                    self.spans.append(Span([event for event, _ in self.durations], 0.0, unlocked_s=took_s))
        return value

    def _raise_if_rows_are_left(self) -> None:
        """MySQL does not say which call has written them, so all calls of the transaction count."""
        if self._called and self._transaction is not None and self._transaction.has_left_rows:
            for event in self._called:
                self._on_result.profile_of(event).events_with_rows_left.add(event.event_id)
            self.current = self._called[:1]
            raise rows_left(self._called[0], self._line_of(self._called[0])) from None

    def _line_of(self, event: Event) -> str:
        function = self._on_result.function_for(event)
        return (function and function.line) or ""

    async def _run_transaction(self, lane: Lane | LanePool, work: Callable[[Transaction], Awaitable[T]]) -> T:
        """Run and commit the transaction. If a call runs out of time, the error says who is to blame:

        - the database or the network has failed: NotCommitted with RECONNECT, to try again on a new connection;
        - the call had less than MIN_HANDLER_TIME_S: NotCommitted with RETRY, to try again;
        - the call had enough time, and the database was answering: HandlerFailed.
        """
        try:
            return await lane.run(work, budget_s=self._deadline - self._now())
        except Exception as error:
            was_waiting = self._clock.is_stopped
            self._clock.start()
            if isinstance(error, NotCommitted) and error.reason in {RUN_ALONE, NO_TURN}:
                raise Rescheduled(None, Kind.RETRY, Stage.WORKING, error.reason) from None
            if isinstance(error, NotCommitted) and error.errno == LOCK_WAIT_TIMEOUT:
                self.has_met_other_session = True
                if self._kills_overdue and (was_waiting or not self.durations):  # the lock is one of our own
                    await kill_overdue(lane, self._receiver_name, self._budget_s)
                if was_waiting:
                    raise Rescheduled(None, Kind.RETRY, Stage.WORKING, NO_TURN) from None
            if self._overrun is None or not self.current:
                if isinstance(error, HandlerFailed):
                    # The handler itself may have cancelled one of its statements, which MySQL then still runs.
                    await self._kill_abandoned_session(lane)
                raise
        was_database_answering = await self._kill_abandoned_session(lane)
        if not was_database_answering:
            raise NotCommitted(errno=None, kind=Kind.RECONNECT, stage=Stage.WORKING, reason="no answer in time")
        if self._allowed_s < MIN_HANDLER_TIME_S:
            raise NotCommitted(errno=None, kind=Kind.RETRY, stage=Stage.WORKING, reason=BUDGET_SPENT)
        self.has_timed_out = True
        raise self._timeout_of(self.current[0], self._overrun)

    def _timeout_of(self, event: Event, overrun: BaseException) -> HandlerFailed:
        """All timeouts of a function have one cause, so the line that was running is only in the reason."""
        running_at = line_of(overrun)
        reason = f"it did not end within {self._allowed_s:.1f} s, and was at {running_at}; {TIMEOUT_ADVICE}"
        line = self._line_of(event) or running_at
        return HandlerFailed(event.event_id, "TimeoutError", line, None, reason, overrun)

    async def _kill_abandoned_session(self, lane: Lane | LanePool) -> bool:
        return self._session is None or await self._session.kill_if_abandoned(lane)

    def opening(self, transaction: Transaction) -> list[BoundStatement]:
        """Return the statements that go with the first ones of a transaction that has calls."""
        return mark_session(transaction, self._receiver_name) if self._kills_overdue else []

    def declare_batch(self) -> None:
        """Say that `handle` will be called again in this transaction, for events that could have their own."""
        self._is_batch = True

    def declare_sequence(self) -> None:
        """Say that `handle` will be called for several events that must commit together."""
        self._runs_alone = True

    async def handle(self, transaction: Transaction, events: Sequence[Event], *, ends_work: bool = False) -> None:
        """Call the handler for these events. With `ends_work`, no write follows theirs. Safe to cancel."""
        events_by_call = self._on_result.split(events)
        if not events_by_call:
            return
        statements = await self._on_result.statements_of(transaction)
        if self._session is None:
            self._session = HandlerSession(transaction, *await transaction.identity(), self._created_at)
        self._is_batch |= self._are_separable(events_by_call)
        statements.turn = turn = self._turn = self._turn or Turn(
            transaction, self._clock, self._receiver_name, self._place
        )
        turn.is_batch = self._is_batch
        if self._runs_alone or (len(events_by_call) > 1 and not self._is_batch):
            turn.run_alone()
        # Without `call_s`, all calls must end at the same time, and one timer is cheaper than many.
        end = min(self._deadline - COMMIT_RESERVE_S, self._now() + self._limit_s - self.took_s)
        async with asyncio.timeout_at(self._clock.to_loop_time(end)) as limit:
            with self._clock.governing(limit, transaction.limit):
                await turn.wait_to_begin()
                if self._runs_alone:
                    await statements.flush()
                for call_events in events_by_call:
                    started_at = self._now()
                    self._allowed_s = end - started_at
                    if self._call_s is not None:
                        self._allowed_s = min(self._allowed_s, self._call_s(call_events))
                        limit.reschedule(self._clock.to_loop_time(started_at + self._allowed_s))
                    statements.deadline = started_at + self._allowed_s
                    with self._timing(call_events, statements, limit, started_at):
                        await self._call(transaction, call_events, statements)
                        if call_events is events_by_call[-1]:
                            await self._end_calls(statements, ends_work=ends_work)

    def _are_separable(self, events_by_call: Sequence[Sequence[Event]]) -> bool:
        """A replay can divide the events of one batch function into several calls, which the queue cannot foresee."""
        if len(events_by_call) == 1:
            return False
        first, *others = (self._on_result.function_for(events[0]) for events in events_by_call)
        return first is None or not first.batch or any(function is not first for function in others)

    async def _call(self, transaction: Transaction, events: Sequence[Event], statements: Statements) -> None:
        started_at, queued_before = self._now(), statements.queued_count
        if statements.must_be_undoable:
            for event in events:
                if (profile := self._on_result.profile_of(event)).events_with_rows_left:
                    raise refusal_of_call(event, profile, self._line_of(event))
            self._transaction = transaction
            self._called += events
        await self._on_result.invoke(transaction, events, self._waiting)
        ended_at, function = self._now(), self._on_result.function_for(events[0])
        is_batch_function = function is not None and function.batch
        if statements.first_sent_at is None:
            locked_at = ended_at if is_batch_function or statements.queued_count > queued_before else started_at
        elif is_batch_function:
            # One statement for many events is the quickest way to write them. Smaller batches would halve its rate,
            # and not help the application. A single event is not exempt, so that its statement counts as base time.
            exempt_s = statements.bulk_s if len(events) > 1 else 0.0
            locked_at = max(started_at, statements.first_sent_at + exempt_s)
        else:
            locked_at = started_at  # any call but the first runs under the locks of those before it
        self.spans.append(Span(events, ended_at - locked_at, locked_at - started_at, is_shared=is_batch_function))

    async def _end_calls(self, statements: Statements, *, ends_work: bool) -> None:
        if self._place is not None:
            self._place.note_return()
        if statements.queued_count:
            started_at, events = self._now(), statements.queued_events
            await (statements.flush_last() if ends_work else statements.flush())
            self.spans.append(Span(events, self._now() - started_at, is_shared=True))

    @contextmanager
    def _timing(
        self, events: Sequence[Event], statements: Statements, limit: asyncio.Timeout, started_at: float
    ) -> Iterator[None]:
        self.current = events
        try:
            yield
        except BaseException as error:
            self.current = statements.suspects or events
            if limit.expired():
                self._overrun = statements.locate_timeout(error)
            raise
        finally:
            took_s = self._now() - started_at
            self.durations.append((events[0], took_s))
        # A handler can return too late if it has caught its cancellation, or has blocked the event loop.
        if limit.expired() or took_s > self._allowed_s:
            self._overrun = TimeoutError()
            raise self._overrun
        self.current = ()
        self.took_s += took_s

    @property
    def has_reached_batch_limit(self) -> bool:
        return self._overrun is not None and self._limit_s == BATCH_LIMIT_S

    def was_stuck(self, error: Exception) -> bool:
        """Whether the failed call was stuck: it has hit MySQL's lock timeout, or has run out of time.

        This is not true after a timeout for which earlier calls had used up most of the time, or of a call for several
        events, which may only have been too many.
        """
        if not self.current or isinstance(error, Rescheduled):
            return False
        if self._overrun is not None:
            return len(self.current) == 1 and self._allowed_s > self.took_s
        return isinstance(error, NotCommitted) and error.errno == LOCK_WAIT_TIMEOUT


async def _settle_for_callbacks(
    lane: Lane | LanePool, witness: Witness, error: CommitUnconfirmed
) -> TransactionOutcome:
    try:
        committed = await witness.has_committed(lane)
    except asyncio.CancelledError as cancelled:
        raise cancelled from error  # so that the caller still knows that its events are in doubt
    if committed is not None:
        return TransactionOutcome(committed)
    reason = "the outcome of the COMMIT is unknown; they only run if the handler is called again"
    _log.warning("on_commit callbacks not run", reason=reason, connection_id=error.connection_id)
    return TransactionOutcome(committed=None, wait_sql=witness.sql)
