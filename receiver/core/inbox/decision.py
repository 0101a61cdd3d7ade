"""Decides what becomes of an event after a try to store it: acknowledge it, try again, release it, or pause.

There is no I/O and no clock here. An event is only tried again within its lease. Whatever takes longer is released: it
goes back to Orbit and waits there, where it takes no room from other events.

A release with a delay lets later events overtake. So an event in the line only gets one if it was refused, or if its
own call has failed. A blocked one only gets one if it has no position to keep.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from orbit.backoff import backoff
from orbit.error_numbers import DEADLOCK, LOCK_NOWAIT, LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage, classify_application
from receiver.core.inbox.calls.rescheduled import Rescheduled
from receiver.core.inbox.outcome import Applied, EventRefused, HandlerFailed, Outcome, Undecided
from receiver.core.inbox.store import STORE_TIMEOUT_S

LARGEST_BATCH: Final = 256
"""At this size, an event's share of the COMMIT no longer matters, and a failure would only undo more."""
SHORTEST_TRY_S: Final = 0.5
"""If less than this is left of its lease, an event is not tried again, because its ACK would come too late."""
CONNECTION_TRIES: Final = 3
"""A lost connection only begins an outage once the event has had this many tries. One loss does not prove an outage."""
LONGEST_DELAY_S: Final = 4 * 3600.0
"""The longest wait between two attempts. With it, the default of ten attempts lasts nine and a half hours."""
LONGEST_LOCK_DELAY_S: Final = 16.0
"""A blocked event is at most so late once its row is free. Each try before that takes a connection for 2 s."""

_LOCK_ERRORS: Final = frozenset({LOCK_WAIT_TIMEOUT, LOCK_NOWAIT})
_SHORTEST_DELAY_S: Final = 0.001
_BACKOFF_S: Final = {
    Kind.RETRY: (0.05, 1.0),
    Kind.UNCONFIRMED: (0.1, 2.0),  # the next try can come soon, because it waits for the old session's row lock
    Kind.RECONNECT: (0.1, 0.5),
}
"""The first and the longest wait between tries, for each kind of failure that can be over a moment later."""


class QueueTimeout(NotCommitted):
    """The event's next try has not begun, and will not.

    Too little of its lease is left, the receiver holds more than its capacity, or `Conditions.forbid_retry` applies.
    """


class TypeHangs(QueueTimeout):
    """The event was not tried, because the last calls for its type of task have all timed out."""


class TryResult(NamedTuple):
    """How a try has ended for one event.

    If a whole transaction has failed, `batch_size` is the number of its events. `suspect` says what the handler was
    doing at that moment:

    - None: no call was running;
    - 0: a call was running for other events;
    - 1 or more: a call was running for so many events, and this was one of them.

    `has_later_event` is true if a later event of the same task waits in the queue. `reached_handler` is true if the
    transaction has made any call, so that the database had worked until then. With `keeps_position`, a blocked event
    is tried again here, while the later ones wait.
    """

    verdict: Applied | Exception
    batch_size: int = 1
    suspect: int | None = None
    has_later_event: bool = False
    reached_handler: bool = False
    keeps_position: bool = False

    @property
    def is_batch_failure(self) -> bool:
        """Whether a batch has failed, and any one of its events may be the cause. The try then counts against none."""
        if self.batch_size == 1 or isinstance(self.verdict, CommitUnconfirmed):
            return False
        if not isinstance(self.verdict, NotCommitted):
            return True
        # One event can only be the cause if a statement has failed, and not because of the connection or the server.
        return self.verdict.stage is Stage.WORKING and _failure_kind(self.verdict) not in {
            Kind.RECONNECT,
            Kind.BACK_OFF,
        }


@dataclass(slots=True, eq=False, kw_only=True)
class RetryState:
    """What the tries for an event have shown so far."""

    deadline: float
    """When the event's lease ends or, without a lease, when the caller stops waiting. Like `Conditions.now`, this is a
    time of `lease_clock`."""
    attempt: int = 0
    epoch: int = 0
    """`epoch` grows with every lease of the event, but `attempt` does not grow after a release that has used no
    attempt. Both are 0 for an event without a lease, as when an operator retries it from the quarantine. Such an event
    cannot wait in Orbit.
    """
    tries: int = 0
    blocked_tries: int = 0
    """Those of them that have waited in vain for a lock."""
    started: bool = False
    """Whether any try has reached the database."""
    in_doubt: bool = False
    """Whether any COMMIT got no answer. It may have succeeded, unless a later try gets as far as the event's call."""
    low_priority: bool = False
    largest_batch: int = LARGEST_BATCH
    is_in_line: bool = False
    """Whether later events wait for it; see `line`."""
    is_renewed: bool = False
    """Whether its lease is renewed. It then outlasts any fault of the database without losing an attempt, because the
    wait for the end of its lease, or a backoff, would hold up all later events or let them overtake."""

    def count_failure(self, result: TryResult) -> CommitUnconfirmed | NotCommitted | None:
        """Count a try that ended with a database failure, and return the failure."""
        if result.suspect:
            # The call follows the event's INSERT, which only succeeds once an earlier transaction has rolled back.
            self.in_doubt = False
        failure = result.verdict
        if not isinstance(failure, CommitUnconfirmed | NotCommitted):
            return None
        if result.is_batch_failure or isinstance(failure, QueueTimeout | Rescheduled):
            return None
        self.tries += 1
        self.blocked_tries += failure.errno in _LOCK_ERRORS
        self.in_doubt |= isinstance(failure, CommitUnconfirmed)
        self.started |= isinstance(failure, CommitUnconfirmed) or failure.stage is not Stage.OPENING
        return failure


class Conditions(NamedTuple):
    """What a decision needs to know about the receiver. `jitter` is a random number in [0, 1)."""

    now: float
    draining: bool = False
    outage: bool = False
    jitter: float = 1.0

    def forbid_retry(self, state: RetryState) -> bool:
        """Whether a drain, as at shutdown, or an outage of the database forbids another try of this event.

        In an outage, only events that would lose an attempt go on: those that have already reached the database.
        """
        return self.draining or (self.outage and (state.is_renewed or not state.started))


class Acknowledge(NamedTuple):
    applied: Applied


class TryAgain(NamedTuple):
    """Keep the event's place in the queue, and try it after `delay_s` in a batch of at most `largest_batch`."""

    delay_s: float
    largest_batch: int


class Release(NamedTuple):
    """Do not acknowledge the event. Orbit delivers it again after `delay_s`, or with None at the end of its lease."""

    outcome: Outcome
    error: Exception
    uses_attempt: bool
    delay_s: float | None


class Pause(NamedTuple):
    """Release the event, and take no deliveries until the database works again, so that others lose no attempts."""

    outcome: Outcome
    error: CommitUnconfirmed | NotCommitted
    uses_attempt: bool
    delay_s: float | None = None
    """As in `Release`. It is None unless an attempt is used."""


FinalDecision = Acknowledge | Release | Pause
Decision = FinalDecision | TryAgain


def decide(state: RetryState, result: TryResult, conditions: Conditions) -> Decision:
    """Decide about an event. The caller has already passed the result to `state.count_failure`."""
    verdict = result.verdict
    if isinstance(verdict, Applied):
        return Acknowledge(verdict)
    if isinstance(verdict, TypeHangs) or (is_blocked(state, result) and not result.keeps_position):
        # This release uses no attempt, so the delay grows with the number of leases instead, unless those had no try.
        delay_s = min(retry_delay(state.epoch if state.low_priority else 1), LONGEST_LOCK_DELAY_S)
        return Release(Outcome.UNAVAILABLE, verdict, uses_attempt=False, delay_s=delay_s)
    if result.is_batch_failure or isinstance(verdict, Rescheduled):
        return TryAgain(delay_s=0, largest_batch=_smaller_batch(state, result))
    if isinstance(verdict, QueueTimeout):
        return _give_up(state, verdict, conditions)
    if isinstance(verdict, CommitUnconfirmed | NotCommitted):
        return _after_database_failure(state, verdict, result, conditions)
    return _release_refused(state, verdict)


def verdict_of(decision: FinalDecision) -> Applied | EventRefused | Undecided:
    """Return what a decision means for an event without a lease. An error that no rule expects is raised."""
    if isinstance(decision, Acknowledge):
        return decision.applied
    if isinstance(decision.error, CommitUnconfirmed | NotCommitted):
        return Undecided(decision.outcome, decision.error)
    if isinstance(decision.error, EventRefused):
        return decision.error
    raise decision.error


def _release_refused(state: RetryState, verdict: Exception) -> Release:
    if isinstance(verdict, HandlerFailed) and verdict.unknown_type:
        # The handler does not know this type of task and was not called, so no attempt is used. The delay grows with
        # the number of leases instead, so that an event which no receiver knows comes back less and less often.
        return Release(verdict.outcome, verdict, uses_attempt=False, delay_s=retry_delay(state.epoch))
    outcome = verdict.outcome if isinstance(verdict, EventRefused) else Outcome.UNAVAILABLE
    return Release(outcome, verdict, uses_attempt=True, delay_s=retry_delay(state.attempt))


def retry_delay(attempt: int) -> float:
    """Return for how many seconds an event waits in Orbit after this attempt has failed."""
    return backoff(attempt - 1, 1.0, LONGEST_DELAY_S, factor=4.0)


def is_blocked(state: RetryState, result: TryResult) -> bool:
    """Whether the event is blocked by another transaction's lock, and can wait in Orbit instead of in the queue."""
    failure = result.verdict
    is_only_suspect = result.suspect == 1 or result.batch_size == 1
    if not isinstance(failure, NotCommitted) or not is_only_suspect:
        return False
    # An event without a lease (epoch 0) cannot go back to Orbit. One in doubt may be blocked by its own earlier COMMIT.
    if not state.epoch or state.in_doubt:
        return False
    if state.is_in_line:
        # Before its call, it waits for another receiver's session or for a backup, as the next event would.
        if not (result.reached_handler or state.low_priority):
            return False
    elif result.has_later_event:  # a release would let that overtake
        return False
    return failure.errno in _LOCK_ERRORS


def _smaller_batch(state: RetryState, result: TryResult) -> int:
    """Return the largest batch for the next try, so that the event that has made a batch fail ends up alone."""
    if isinstance(result.verdict, Rescheduled):
        return state.largest_batch
    if result.suspect is not None:
        return (result.suspect + 1) // 2 if result.suspect else state.largest_batch
    failure = result.verdict
    # No call was running, so any event can be the cause. After refused values or a deadlock, halve the whole batch.
    if isinstance(failure, NotCommitted) and (_failure_kind(failure) is Kind.DATA or failure.errno == DEADLOCK):
        return result.batch_size // 2
    # Otherwise, the cause can be a locked row. After halving, one half would wait for that row again.
    return 1


def _after_database_failure(
    state: RetryState, failure: CommitUnconfirmed | NotCommitted, result: TryResult, conditions: Conditions
) -> Decision:
    if failure.kind is Kind.DATA or conditions.forbid_retry(state):
        return _give_up(state, failure, conditions)
    keeps_breaking = failure.kind is Kind.RECONNECT and state.tries - state.blocked_tries >= CONNECTION_TRIES
    # A database that works until the handler is called has no outage. A watchdog, for example, ends only those sessions
    # that are idle during a slow call. So the event backs off like one whose handler fails, once it has failed alone.
    may_be_call = keeps_breaking and result.reached_handler and not state.in_doubt
    if may_be_call and result.batch_size == 1:
        return Release(Outcome.UNAVAILABLE, failure, uses_attempt=True, delay_s=retry_delay(state.attempt))
    # BACK_OFF, DEFECT and CONFIGURATION, which are not in `_BACKOFF_S`, would hit every event, and so would any other
    # connection that keeps breaking. This event only loses an attempt if one of its tries has reached the database.
    if failure.kind not in _BACKOFF_S or (keeps_breaking and not may_be_call):
        outcome = Outcome.UNCONFIRMED if state.in_doubt else Outcome.UNAVAILABLE
        uses_attempt = state.started and not state.is_renewed
        return Pause(outcome, failure, uses_attempt, _delay_beyond_lease(state, conditions) if uses_attempt else None)
    first_s, longest_s = _BACKOFF_S[failure.kind]
    delay_s = backoff(state.tries - 1, first_s, longest_s, jitter=conditions.jitter)
    was_working = isinstance(failure, NotCommitted) and failure.stage is Stage.WORKING
    waited_for_lock = was_working and failure.kind is Kind.RETRY
    # The next try may wait again. If the lease ended meanwhile, that would look like a database that does not answer.
    can_wait_in_orbit = state.epoch and not state.in_doubt
    needed_s = STORE_TIMEOUT_S if waited_for_lock and can_wait_in_orbit else SHORTEST_TRY_S
    if conditions.now + delay_s + needed_s > state.deadline:
        return _give_up(state, failure, conditions)
    if isinstance(failure, CommitUnconfirmed):
        return TryAgain(delay_s, largest_batch=LARGEST_BATCH)
    return TryAgain(delay_s, largest_batch=1 if waited_for_lock or may_be_call else state.largest_batch)


def _give_up(state: RetryState, failure: CommitUnconfirmed | NotCommitted, conditions: Conditions) -> Release:
    if failure.kind is Kind.DATA and not state.in_doubt:
        return Release(Outcome.INVALID, failure, uses_attempt=True, delay_s=retry_delay(state.attempt))
    outcome = Outcome.UNCONFIRMED if state.in_doubt else Outcome.UNAVAILABLE
    # An event that has only waited, for a lock (RETRY) or in the queue, is not at fault, and keeps its attempt. Any
    # other failure after it has reached the database, such as a broken connection, may be caused by the event.
    may_be_at_fault = state.in_doubt or (state.started and failure.kind is not Kind.RETRY)
    if may_be_at_fault and not state.is_renewed:
        return Release(outcome, failure, uses_attempt=True, delay_s=_delay_beyond_lease(state, conditions))
    # Without a delay, Orbit would say next time that the event is no retry, and in its first attempt, that it was
    # merely given back.
    needs_delay = state.low_priority and (state.is_in_line or state.attempt == 1)
    return Release(outcome, failure, uses_attempt=False, delay_s=_SHORTEST_DELAY_S if needs_delay else 0)


def _delay_beyond_lease(state: RetryState, conditions: Conditions) -> float | None:
    """Return the wait after an attempt that the database has cost: the rest of the lease, or the backoff if longer.

    With leases alone, a fault that the probe does not see would use up all attempts within minutes.
    """
    delay_s = retry_delay(state.attempt)
    return delay_s if conditions.now + delay_s > state.deadline else None


def _failure_kind(failure: NotCommitted) -> Kind:
    """Return the kind of a batch's failure.

    BACK_OFF would mean that no event is the cause. But a trigger can raise any error number for a single event. So such
    a number is classified again, like an error of the handler's own SQL.
    """
    if failure.kind is Kind.BACK_OFF and failure.errno is not None:
        return classify_application(failure.errno)
    return failure.kind
