"""Decide which state the dashboard and the commands show for a task, and which actions it allows. No I/O.

Orbit's own state is not enough, because a task has not ended for its application until its result is stored. The body
of an `exactly_once` task even runs only then, in the transaction that stores it. A task can be in several places at
once. The first row that applies decides:

| the task                                                  | its state                                 |
| --------------------------------------------------------- | ----------------------------------------- |
| has a result that cannot be stored                        | failed                                    |
| has succeeded in Orbit, and its result was given up       | failed, or cancelled if by an operator    |
| is `exactly_once`, and its body has not committed         | running, waiting or scheduled             |
| has ended in Orbit with Celery's retry                    | waiting                                   |
| is in Orbit                                               | Orbit's state                             |
| is in the outbox                                          | waiting or scheduled, failed if refused   |
| is only known by its result, stored or not                | the state of its last result              |

A delivery is PENDING until a receiver takes it, LEASED while one has it or while it waits after a failure, and ACKED
once the result is stored. It is EXPIRED when its attempts are used up, and DISCARDED when it was *given up*: by an
operator, or by a body that has failed for the last time. Its `cause` says why it failed. One that is DISCARDED because
its subscription was closed is *missed*, and nobody has decided about it.

If a task has not succeeded, and its result has failed or was given up, there are two things to repair. Each *part* then
has its own status and actions, so that Retry on the result never comes to mean that the task runs again.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.celery import ANNOUNCEMENTS, is_continued, status_of
from orbit.protocol.http.tasks import OVER, DeliveryState, TaskState
from orbit.protocol.json.values import parse_time
from orbit.runtime.advice import as_typed
from receiver.core.inbox.attempts import RETRYING
from receiver.core.inbox.outcome import Outcome
from receiver.core.observe.causes import explain_cause
from receiver.core.observe.task_counts import NOT_STARTED_CAUSES
from receiver.core.records.join_states import JoinState
from receiver.core.records.outbox.states import ALREADY_DONE, RowState
from receiver.core.records.quarantine import QuarantineState
from receiver.flows.problems import HELD, describe_completed_members

if TYPE_CHECKING:
    from orbit.protocol.http.search import FoundTask, ResultDelivery
    from orbit.protocol.http.tasks import DeliveryRecord, TaskSummary
    from receiver.core.observe.find import EventSummary
    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.flows.reading import Flow
    from receiver.outbox.records.unsent import UnsentTask


class DisplayState(StrEnum):
    """The state of a task, with its retries, as its user thinks of it."""

    SCHEDULED = "scheduled"
    WAITING = "waiting"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    NEEDS_REVIEW = "needs_review"
    CANCELLED = "cancelled"


class Action(StrEnum):
    """What an operator can do with a task. START lets it run without the tasks that it waits for."""

    RETRY = "retry"
    RESOLVE = "resolve"
    START = "start"
    CANCEL = "cancel"


class Location(StrEnum):
    """Where a task's state was decided, and so where an action must change it.

    RESULT is the delivery of its result, or that delivery's entry in the quarantine.
    """

    ORBIT = "orbit"
    RESULT = "result"
    OUTBOX = "outbox"
    INBOX = "inbox"


class PossibleEffect(StrEnum):
    """Why a task may already have had its effect."""

    UNKNOWN = "The work may be done already."
    PARTLY = "What was done before the exception stays, unless it was rolled back."
    UNDER_WAY = "The work has begun."


NOT_SENT: Final = "not sent"
"""The cause of a task that the outbox could not submit to Orbit."""

NOT_STORED: Final = "not stored"
BEING_RETRIED: Final = "being retried"
MISSED: Final = "missed"

_STORED: Final = "Its result is stored."
_GIVEN_UP: Final = "Its result was given up."
_MISSED_ADVICE: Final = (
    "Its result was missed, because the subscription was closed. If it still is, first run `receiver init --subscribe`."
    " Unless other code has done the handler's work, fetch the result with:"
)
_RETRY_FAILED: Final = "The retry that a person asked for has failed."
_FINAL_CANCELLATIONS: Final = {
    "REVOKED": "It was revoked.",
    "EXPIRED": "It has expired before it could start.",
    "CELERY_IGNORED": "It has raised Ignore.",
}
"""After these error codes, a retry would end in the same way."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskFacts:
    """What is known of a task's last run. At least one of the first five fields is set.

    run          the task in Orbit, with the delivery of its result
    unsent       its row in the outbox
    refusal      its result in the quarantine, unless that is stored by now
    stored       its last event in the inbox, if Orbit has removed the task or does not show it
    unstored     its last event in Orbit, if there is no run and the inbox lacks the event
    record       the delivery of its result, if there is no run
    flow         its progress, if it waits for other tasks
    is_stored    whether the inbox has the result although Orbit has no acknowledgement
    obstacle     why no worker takes tasks like this one
    """

    run: FoundTask | None = None
    unsent: UnsentTask | None = None
    refusal: QuarantineEntry | None = None
    stored: EventSummary | None = None
    unstored: EventSummary | None = None
    record: DeliveryRecord | None = None
    flow: Flow | None = None
    is_stored: bool = False
    is_revoked: bool = False
    obstacle: str | None = None
    now: datetime

    @property
    def delivery(self) -> ResultDelivery | DeliveryRecord | None:
        """The delivery of the task's result, if one is known."""
        return (self.run.delivery or None) if self.run else self.record

    @property
    def delivery_id(self) -> str | None:
        """The id under which Orbit delivers its result, from the quarantine or else from Orbit."""
        source = self.refusal or self.delivery
        return None if source is None else source.delivery_id

    @property
    def is_missed(self) -> bool:
        """Whether its result was waiting when the subscription was closed, and has not arrived since."""
        return self.delivery is not None and bool(self.delivery.missed) and self.refusal is None and not self.is_stored

    @property
    def is_given_up(self) -> bool:
        """Whether its result was discarded, in the quarantine or in Orbit."""
        if self.refusal is not None and self.refusal.state is QuarantineState.DISCARDED:
            return True
        return self.delivery is not None and self.delivery.state is DeliveryState.DISCARDED and not self.delivery.missed

    @property
    def is_body(self) -> bool:
        """Whether the task is known to be `exactly_once`, so that it only runs as its result is stored."""
        return self.run is not None and bool(self.run.task.uncommitted)

    @property
    def task_id(self) -> str | None:
        """The task's id in Orbit, if it is known."""
        source = self.run.task if self.run else self.refusal or self.stored or self.unstored
        return None if source is None else source.task_id


@dataclass(frozen=True, slots=True)
class TaskStatus:
    """A task's state, with a sentence (`detail`) that explains it.

    Tasks with the same `cause` are counted and retried together. One that `is_urgent` does not end without an operator.
    `at` is when it entered this state, or when a scheduled task is due. A page shows the `label` instead of the state,
    if there is one.
    """

    state: DisplayState
    place: Location
    at: datetime
    detail: str = ""
    cause: str = ""
    actions: tuple[Action, ...] = ()
    effect: PossibleEffect | None = None
    is_urgent: bool = False
    label: str = ""

    def with_sentence(self, sentence: str) -> TaskStatus:
        """Return the status with one more sentence in its `detail`."""
        return replace(self, detail=f"{self.detail} {sentence}".strip())


class Parts(NamedTuple):
    """The statuses of a task that has not succeeded, and of its result that is not stored."""

    itself: TaskStatus
    result: TaskStatus


def decide_parts(facts: TaskFacts) -> Parts | None:
    """Return None unless the task and its result must each be repaired."""
    run = facts.run
    if run is None or run.task.state is TaskState.SUCCEEDED or (result := _unstored_result_status(facts)) is None:
        return None
    if not facts.is_given_up:
        sentence = "Its result is not stored yet, so your handler can get it after that of a retry."
    elif result.label == BEING_RETRIED:
        sentence = "Its result was taken back, and waits for a receiver."
    else:
        sentence = _GIVEN_UP
    return Parts(_orbit_status(run, facts).with_sentence(sentence), result)


def decide_status(facts: TaskFacts) -> TaskStatus:
    """Decide the state of a task. Of two parts, the result comes first until it is given up."""
    if (parts := decide_parts(facts)) is not None:
        return parts.itself if facts.is_given_up else parts.result
    if (status := _unstored_result_status(facts)) is not None:
        return status
    if facts.run is not None:
        status = _orbit_status(facts.run, facts)
        return status.with_sentence(describe_result(facts)) if facts.is_missed else status
    if facts.unsent is not None:
        return _outbox_status(facts.unsent, facts)
    if facts.unstored is not None:
        return _event_status(facts.unstored, facts.now).with_sentence(describe_result(facts))
    assert facts.stored is not None
    return _event_status(facts.stored, facts.now).with_sentence(_STORED)


def describe_result(facts: TaskFacts) -> str:
    """Say how far the result of an ended task has come, if it has not failed."""
    if facts.is_stored:
        return _STORED
    if (delivery := facts.delivery) is None:
        return "This receiver's subscription has no result of it."
    if delivery.state is DeliveryState.ACKED:
        return "Its result was acknowledged, but is no longer in the database: it was pruned, or lost in a restore."
    if facts.is_missed:
        return as_typed(f"{_MISSED_ADVICE} receiver replay --task {facts.task_id}")
    if delivery.state is DeliveryState.DISCARDED or facts.refusal is not None:
        return _GIVEN_UP
    lease_until = delivery.state is DeliveryState.LEASED and delivery.lease_until
    is_taken = lease_until and _parse_time(lease_until) > facts.now
    return (
        "A receiver has taken its result, and has not stored it yet."
        if is_taken
        else "Its result waits for a receiver."
    )


def _unstored_result_status(facts: TaskFacts) -> TaskStatus | None:
    """Return the status of a task whose result is not stored, or None if the result does not decide its state."""
    run, refusal, delivery = facts.run, facts.refusal, facts.delivery
    # The result is stored, or there is none that could wait.
    if facts.is_stored or (refusal is None and (delivery is None or delivery.state is DeliveryState.ACKED)):
        return None
    at = refusal.first_seen_at.replace(tzinfo=UTC) if refusal else facts.now
    if run is not None:
        at = _parse_time(run.task.updated_at)
    elif facts.unstored is not None:
        at = _parse_time(facts.unstored.occurred_at)
    if facts.is_missed:  # only an `exactly_once` task has not ended then
        missed = TaskStatus(DisplayState.WAITING, Location.RESULT, at, describe_result(facts), label=MISSED)
        return missed if facts.is_body else None
    cause = shown_cause(refusal.cause if refusal else (delivery and delivery.cause) or None)
    if facts.is_given_up:
        return _discarded_result_status(facts, at, cause)
    # The body has asked for a retry, which is no failure. The delivery stays leased until that retry is due.
    if delivery is not None and has_asked_for_retry(delivery):
        due_at = _parse_time(delivery.lease_until) if delivery.lease_until else facts.now
        state = DisplayState.SCHEDULED if due_at > facts.now else DisplayState.WAITING
        return TaskStatus(state, Location.RESULT, due_at, "It has asked for a retry.")
    if refusal is not None or (delivery is not None and (delivery.cause or delivery.state is DeliveryState.EXPIRED)):
        return _failed_result_status(facts, at, cause)
    # A result that is only on its way matters for an `exactly_once` task, whose body has yet to commit.
    return _uncommitted_body_status(delivery, at) if delivery is not None and facts.is_body else None


def has_asked_for_retry(delivery: ResultDelivery | DeliveryRecord) -> bool:
    """Whether the last try has ended with a body's own request for a later one, which is still to come."""
    return delivery.cause == RETRYING and delivery.state is not DeliveryState.EXPIRED


def _failed_result_status(facts: TaskFacts, at: datetime, cause: str) -> TaskStatus:
    refusal, delivery = facts.refusal, facts.delivery
    delivery_state = None if delivery is None else delivery.state
    sentences, label = [_describe_what_failed(facts)], "" if facts.is_body else NOT_STORED
    is_requested = refusal is not None and refusal.is_retry_requested
    if refusal is not None and refusal.has_retry_failed:
        sentences.append(_RETRY_FAILED)
    if is_requested or delivery_state is DeliveryState.PENDING:
        sentences.append("The next try waits for a worker or a receiver.")
        # A delivery also becomes due by itself, and stays so for as long as no receiver runs.
        if refusal is not None and refusal.is_retry_awaited:
            label = BEING_RETRIED
    elif delivery_state is DeliveryState.LEASED:
        sentences.append("It is tried again from time to time.")
    else:
        sentences.append("It is not tried again by itself.")
    actions = (Action.RETRY, Action.CANCEL)
    return TaskStatus(
        DisplayState.FAILED, Location.RESULT, at, " ".join(sentences), cause, actions, is_urgent=True, label=label
    )


def _uncommitted_body_status(delivery: ResultDelivery | DeliveryRecord, at: datetime) -> TaskStatus:
    if delivery.state is DeliveryState.LEASED:
        return TaskStatus(DisplayState.RUNNING, Location.RESULT, at, "It runs in a worker's transaction.")
    return TaskStatus(DisplayState.WAITING, Location.RESULT, at, "It waits for a worker's transaction.")


def _discarded_result_status(facts: TaskFacts, at: datetime, cause: str) -> TaskStatus:
    refusal = facts.refusal
    if refusal is not None and refusal.is_retry_requested:
        detail = "A person has asked for a retry, which waits for a worker or a receiver."
        return TaskStatus(DisplayState.WAITING, Location.RESULT, at, detail, label=BEING_RETRIED)
    if refusal is None:
        return TaskStatus(DisplayState.FAILED, Location.RESULT, at, _GIVEN_UP, cause)
    if refusal.has_given_up:  # the body has given up by itself; otherwise, an operator has discarded the result
        status = TaskStatus(DisplayState.FAILED, Location.RESULT, at, "It was rolled back.", cause, (Action.RETRY,))
    else:
        detail = "A person has given it up." if facts.is_body else "A person has given up its result."
        status = TaskStatus(DisplayState.CANCELLED, Location.RESULT, at, detail, cause, (Action.RETRY,))
    return status.with_sentence(_RETRY_FAILED) if refusal.has_retry_failed else status


def _describe_what_failed(facts: TaskFacts) -> str:
    if facts.is_body:
        return "It was rolled back."
    state = facts.run.task.state if facts.run else facts.unstored and facts.unstored.state
    ending = "succeeded" if state == TaskState.SUCCEEDED else "ended"
    return f"The task has {ending}, but its result cannot be stored."


def _orbit_status(run: FoundTask, facts: TaskFacts) -> TaskStatus:
    if is_replaced(run):
        return TaskStatus(
            DisplayState.WAITING, Location.ORBIT, _parse_time(run.task.updated_at), "Its next run is on its way."
        )
    return _ended_status(run.task) if run.task.state in OVER else _unfinished_status(run, facts)


def _ended_status(task: TaskSummary) -> TaskStatus:
    at = _parse_time(task.updated_at)
    cause, code = task.cause or "", task.error_code or task.cause or ""
    if task.state is TaskState.NEEDS_REVIEW:
        detail = explain_cause(cause) or "It may have done a part of its work."
        actions = (Action.RETRY, Action.RESOLVE)
        return TaskStatus(
            DisplayState.NEEDS_REVIEW,
            Location.ORBIT,
            at,
            detail,
            cause,
            actions,
            PossibleEffect.UNKNOWN,
            is_urgent=True,
        )
    if task.state is TaskState.FAILED:
        effect = None if cause in NOT_STARTED_CAUSES else PossibleEffect.PARTLY
        detail = explain_cause(cause)
        if task.handler in ANNOUNCEMENTS:  # our internal task that reports another task's outcome to Celery
            detail = "Celery could not be told of this task's end, so its next steps are missing."
        return TaskStatus(DisplayState.FAILED, Location.ORBIT, at, detail, cause, (Action.RETRY,), effect)
    if code in _FINAL_CANCELLATIONS:
        return TaskStatus(DisplayState.CANCELLED, Location.ORBIT, at, _FINAL_CANCELLATIONS[code])
    if task.state is TaskState.CANCELLED:
        effect = PossibleEffect.UNDER_WAY if task.attempt_count else None
        return TaskStatus(DisplayState.CANCELLED, Location.ORBIT, at, "", "", (Action.RETRY,), effect)
    return TaskStatus(DisplayState.SUCCEEDED, Location.ORBIT, at)


def is_replaced(run: FoundTask) -> bool:
    """Whether another run has taken the place of this one: Celery's retry or replacement, or an operator's retry."""
    task = run.task
    # `replaced`: another run has taken over its Celery id. `is_continued`: it has ended by sending such a run.
    return run.replaced or task.retried is True or is_continued(task.state, task.error_code or task.cause)


def _unfinished_status(run: FoundTask, facts: TaskFacts) -> TaskStatus:
    task = run.task
    if task.state is TaskState.WAITING:
        effect = PossibleEffect.UNKNOWN if task.effect_uncertain else None
        return _not_started_status(_parse_time(run.available_at), Location.ORBIT, facts, effect)
    where = f"It runs on {task.worker}." if task.worker else "It runs on a worker without a name."
    if run.concurrency_key:
        where += f" It holds the concurrency key {run.concurrency_key}."
    if task.cancel_requested_at:
        return TaskStatus(
            DisplayState.RUNNING, Location.ORBIT, _parse_time(task.updated_at), f"{where} It was asked to stop."
        )
    return TaskStatus(
        DisplayState.RUNNING,
        Location.ORBIT,
        _parse_time(task.updated_at),
        where,
        "",
        (Action.CANCEL,),
        PossibleEffect.UNDER_WAY,
    )


def _not_started_status(
    due_at: datetime, place: Location, facts: TaskFacts, effect: PossibleEffect | None = None
) -> TaskStatus:
    state = DisplayState.SCHEDULED if due_at > facts.now else DisplayState.WAITING
    if facts.is_revoked:
        # A revoked task stays listed until a worker drops it. If it is in Orbit, cancelling ends it at once, so that is
        # still offered.
        actions = (Action.CANCEL,) if place is Location.ORBIT else ()
        return TaskStatus(state, place, due_at, "It is revoked, so a worker will drop it.", "", actions, effect)
    key = facts.run.concurrency_key if facts.run else None
    awaited = f"its turn with the concurrency key {key}, or for a free worker" if key else "a free worker"
    detail = facts.obstacle or (f"It waits for {awaited}." if state is DisplayState.WAITING else "")
    return TaskStatus(state, place, due_at, detail, "", (Action.CANCEL,), effect)


def _outbox_status(unsent: UnsentTask, facts: TaskFacts) -> TaskStatus:
    entry, at = unsent.entry, unsent.entry.created_at.replace(tzinfo=UTC)
    if entry.state == RowState.REFUSED:
        detail = f"It could not be sent: {entry.reason}"
        return TaskStatus(
            DisplayState.FAILED, Location.OUTBOX, at, detail, NOT_SENT, (Action.RETRY, Action.CANCEL), is_urgent=True
        )
    if entry.state == RowState.DISCARDED and entry.reason == ALREADY_DONE:
        return TaskStatus(DisplayState.CANCELLED, Location.OUTBOX, at, f"It was not sent, because {ALREADY_DONE}.")
    if entry.state == RowState.DISCARDED:
        return TaskStatus(DisplayState.CANCELLED, Location.OUTBOX, at, "It was given up before it started.")
    if entry.state == RowState.BLOCKED and facts.flow is not None and not facts.is_revoked:
        return _blocked_status(facts.flow, at)
    return _not_started_status(unsent.due_at, Location.OUTBOX, facts)


def _blocked_status(flow: Flow, at: datetime) -> TaskStatus:
    """Return the status of a task that waits for other tasks.

    A chord that has failed is not urgent, because Celery has told the application.
    """
    actions = (Action.CANCEL,) if flow.join.is_chord else (Action.START, Action.CANCEL)
    # In these two states, a member has not succeeded.
    if flow.join.state not in {JoinState.HELD, JoinState.FAILED}:
        return TaskStatus(
            DisplayState.WAITING,
            Location.OUTBOX,
            at,
            f"It waits for other tasks: {describe_completed_members(flow)}.",
            "",
            actions,
        )
    detail = f"It is held by a task that has not succeeded: {describe_completed_members(flow)}."
    return TaskStatus(
        DisplayState.WAITING, Location.OUTBOX, at, detail, HELD, actions, is_urgent=not flow.join.is_chord
    )


def _event_status(event: EventSummary, now: datetime) -> TaskStatus:
    """Return the status of a task from its last event. A state without a DisplayState shows as cancelled."""
    states_by_name = {state.value.upper(): state for state in DisplayState}
    state = states_by_name.get(status_of(event.state, event.error_code), DisplayState.CANCELLED)
    at = _parse_time(event.occurred_at) if event.occurred_at else now
    return TaskStatus(state, Location.INBOX, at, cause=event.error_code)


def shown_cause(cause: str | None) -> str:
    """Return the cause of a failed delivery in the form that a failed task has: `Class at file:line`."""
    return (cause or "unknown").removeprefix(f"{Outcome.HANDLER_FAILED}: ")


def _parse_time(text: str) -> datetime:
    return parse_time(text, "time")
