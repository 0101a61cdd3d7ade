"""The one state of a task, and what a person can do about it. No I/O.

A task can be in several places at once. The first row that applies decides:

| the task                                                  | its state                                 |
| --------------------------------------------------------- | ----------------------------------------- |
| has a result that cannot be stored                        | failed                                    |
| has succeeded in Orbit, and its result was given up       | failed, or cancelled if a person did that |
| is `exactly_once`, and its body has not committed         | running, waiting or scheduled             |
| has ended in Orbit with Celery's retry                    | waiting                                   |
| is in Orbit                                               | Orbit's state                             |
| is in the outbox                                          | waiting or scheduled, failed if refused   |
| is only in the inbox, because Orbit has removed it        | the state of its last result              |
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from orbit.protocol.celery import ANNOUNCEMENTS, is_continued, status_of
from orbit.protocol.http.tasks import OVER, DeliveryState, TaskState
from orbit.protocol.json.values import parse_time
from receiver.inbox.attempts import RETRYING
from receiver.inbox.outcome import Outcome
from receiver.observe.flows import HELD, members_done
from receiver.observe.tasks.causes import meaning_of
from receiver.observe.waiting import NOT_STARTED
from receiver.records.joins.states import JoinState
from receiver.records.outbox.states import RowState
from receiver.records.quarantine import State as Keeping

if TYPE_CHECKING:
    from orbit.protocol.http.search import FoundTask, ResultDelivery
    from orbit.protocol.http.tasks import TaskSummary
    from receiver.flows.reading import Flow
    from receiver.observe.find import Told
    from receiver.quarantine.rows import QuarantineEntry
    from receiver.records.outbox.unsent import Unsent


class State(StrEnum):
    """The state of a task, with its retries, as its user thinks of it."""

    SCHEDULED = "scheduled"
    WAITING = "waiting"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    NEEDS_REVIEW = "needs_review"
    CANCELLED = "cancelled"


class Action(StrEnum):
    """What a person can do with a task. START lets one run without the tasks that it waits for."""

    RETRY = "retry"
    RESOLVE = "resolve"
    START = "start"
    CANCEL = "cancel"


class Place(StrEnum):
    """What has decided a task's state. An action must change it there."""

    ORBIT = "orbit"
    RESULT = "result"
    OUTBOX = "outbox"
    INBOX = "inbox"


class Effect(StrEnum):
    """Why a task may already have had its effect."""

    UNKNOWN = "Nobody knows whether the work was done."
    PARTLY = "What was done before the exception stays, unless it was rolled back."
    UNDER_WAY = "The work has begun."


NOT_SENT: Final = "not sent"

_FINAL_CANCELLATIONS: Final = {
    "REVOKED": "It was revoked.",
    "EXPIRED": "It has expired before it could start.",
    "CELERY_IGNORED": "It has raised Ignore.",
}
"""After these error codes, a retry would end in the same way."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What the places know of a task's last run. At least one of the first four is given.

    `refusal` is its result in the quarantine, unless that is stored. `is_stored` says that the inbox has the result
    although Orbit has no acknowledgement. `obstacle` says why no worker takes tasks like this one.
    """

    run: FoundTask | None = None
    unsent: Unsent | None = None
    refusal: QuarantineEntry | None = None
    stored: Told | None = None
    flow: Flow | None = None
    is_stored: bool = False
    is_revoked: bool = False
    obstacle: str | None = None
    now: datetime


@dataclass(frozen=True, slots=True)
class Status:
    """A task's state, with a sentence that explains it.

    Tasks with the same `cause` are counted and repaired together. One that `is_urgent` does not end without a person.
    `at` is when it has got this state, or when a scheduled one is due.
    """

    state: State
    place: Place
    at: datetime
    detail: str = ""
    cause: str = ""
    actions: tuple[Action, ...] = ()
    effect: Effect | None = None
    is_urgent: bool = False


def status_for(facts: Facts) -> Status:
    """Decide the state of a task."""
    if (found := _of_result(facts)) is not None:
        return found
    if facts.run is not None:
        return _in_orbit(facts.run, facts)
    if facts.unsent is not None:
        return _in_outbox(facts.unsent, facts)
    assert facts.stored is not None
    return _in_inbox(facts.stored, facts.now)


def _of_result(facts: Facts) -> Status | None:
    """A task has not ended for its application until its result is stored."""
    run, refusal = facts.run, facts.refusal
    delivery = run.delivery or None if run else None
    if facts.is_stored or (refusal is None and (delivery is None or delivery.state is DeliveryState.ACKED)):
        return None
    at = refusal.first_seen_at.replace(tzinfo=UTC) if refusal else facts.now
    if run is not None:
        at = _time(run.task.updated_at)
    cause = without_outcome(refusal.cause if refusal else (delivery and delivery.cause) or "unknown")
    is_given_up = (refusal is not None and refusal.state is Keeping.DISCARDED) or (
        delivery is not None and delivery.state is DeliveryState.DISCARDED
    )
    if is_given_up:
        return _given_up(facts, at, cause)
    if delivery is not None and delivery.cause == RETRYING and delivery.state is not DeliveryState.EXPIRED:
        due_at = _time(delivery.lease_until) if delivery.lease_until else facts.now
        state = State.SCHEDULED if due_at > facts.now else State.WAITING
        return Status(state, Place.RESULT, due_at, "It has asked for a retry.")
    if refusal is not None or (delivery is not None and (delivery.cause or delivery.state is DeliveryState.EXPIRED)):
        detail = f"{_what_has_failed(run)} {_next_try(refusal, delivery)}"
        return Status(State.FAILED, Place.RESULT, at, detail, cause, (Action.RETRY, Action.CANCEL), is_urgent=True)
    return _uncommitted(delivery, at) if run is not None and delivery is not None and run.task.uncommitted else None


def _uncommitted(delivery: ResultDelivery, at: datetime) -> Status:
    if delivery.state is DeliveryState.LEASED:
        return Status(State.RUNNING, Place.RESULT, at, "It runs in a worker's transaction.")
    return Status(State.WAITING, Place.RESULT, at, "It waits for a worker's transaction.")


def _given_up(facts: Facts, at: datetime, cause: str) -> Status | None:
    """If the task had not succeeded anyway, its own state says more, and a review must still be decided."""
    run, refusal = facts.run, facts.refusal
    if run is not None and run.task.state is not TaskState.SUCCEEDED:
        return None
    if refusal is not None and refusal.is_retry_requested:
        return Status(State.WAITING, Place.RESULT, at, "A person has asked for a retry, which waits for a worker.")
    if refusal is None:
        return Status(State.FAILED, Place.RESULT, at, "Its result was given up.", cause)
    if refusal.has_given_up:
        return Status(State.FAILED, Place.RESULT, at, "It was rolled back.", cause, (Action.RETRY,))
    detail = f"A person has given it up, after {cause}."
    return Status(State.CANCELLED, Place.RESULT, at, detail, "", (Action.RETRY,))


def _what_has_failed(run: FoundTask | None) -> str:
    if run is not None and not run.task.uncommitted:
        return "It has run, but its result cannot be stored, so nothing follows from it."
    return "It was rolled back."


def _next_try(refusal: QuarantineEntry | None, delivery: ResultDelivery | None) -> str:
    if (refusal and refusal.is_retry_requested) or (delivery and delivery.state is DeliveryState.PENDING):
        return "The next try waits for a worker."
    if delivery is not None and delivery.state is DeliveryState.LEASED:
        return "It is tried again from time to time."
    return "It is not tried again by itself."


def _in_orbit(run: FoundTask, facts: Facts) -> Status:
    if is_replaced(run):
        return Status(State.WAITING, Place.ORBIT, _time(run.task.updated_at), "Its next run is on its way.")
    return _ended(run.task) if run.task.state in OVER else _not_ended(run, facts)


def _ended(task: TaskSummary) -> Status:
    at = _time(task.updated_at)
    cause, code = task.cause or "", task.error_code or task.cause or ""
    if task.state is TaskState.NEEDS_REVIEW:
        detail = meaning_of(cause) or "It may have done a part of its work."
        actions = (Action.RETRY, Action.RESOLVE)
        return Status(State.NEEDS_REVIEW, Place.ORBIT, at, detail, cause, actions, Effect.UNKNOWN, is_urgent=True)
    if task.state is TaskState.FAILED:
        effect = None if cause in NOT_STARTED else Effect.PARTLY
        detail = meaning_of(cause)
        if task.handler in ANNOUNCEMENTS:
            detail = "Celery could not be told of this task's end, so its next steps are missing."
        return Status(State.FAILED, Place.ORBIT, at, detail, cause, (Action.RETRY,), effect)
    if code in _FINAL_CANCELLATIONS:
        return Status(State.CANCELLED, Place.ORBIT, at, _FINAL_CANCELLATIONS[code])
    if task.state is TaskState.CANCELLED:
        effect = Effect.UNDER_WAY if task.attempt_count else None
        return Status(State.CANCELLED, Place.ORBIT, at, "", "", (Action.RETRY,), effect)
    return Status(State.SUCCEEDED, Place.ORBIT, at)


def is_replaced(run: FoundTask) -> bool:
    """Whether another run has taken the place of this one: Celery's retry or replacement, or a person's retry."""
    task = run.task
    return run.replaced or task.retried is True or is_continued(task.state, task.error_code or task.cause)


def _not_ended(run: FoundTask, facts: Facts) -> Status:
    task = run.task
    if task.state is TaskState.WAITING:
        effect = Effect.UNKNOWN if task.effect_uncertain else None
        return _not_started(_time(run.available_at), Place.ORBIT, facts, effect)
    where = f"It runs on {task.worker}." if task.worker else "It runs on a worker of an older release."
    if run.concurrency_key:
        where += f" It holds the concurrency key {run.concurrency_key}."
    if task.cancel_requested_at:
        return Status(State.RUNNING, Place.ORBIT, _time(task.updated_at), f"{where} It was asked to stop.")
    return Status(State.RUNNING, Place.ORBIT, _time(task.updated_at), where, "", (Action.CANCEL,), Effect.UNDER_WAY)


def _not_started(due_at: datetime, place: Place, facts: Facts, effect: Effect | None = None) -> Status:
    state = State.SCHEDULED if due_at > facts.now else State.WAITING
    if facts.is_revoked:
        # In Orbit, a cancellation also takes it off the lists at once.
        actions = (Action.CANCEL,) if place is Place.ORBIT else ()
        return Status(state, place, due_at, "It is revoked, so a worker will drop it.", "", actions, effect)
    key = facts.run.concurrency_key if facts.run else None
    awaited = f"its turn with the concurrency key {key}, or for a free worker" if key else "a free worker"
    detail = facts.obstacle or (f"It waits for {awaited}." if state is State.WAITING else "")
    return Status(state, place, due_at, detail, "", (Action.CANCEL,), effect)


def _in_outbox(unsent: Unsent, facts: Facts) -> Status:
    entry, at = unsent.entry, unsent.entry.created_at.replace(tzinfo=UTC)
    if entry.state == RowState.REFUSED:
        detail = f"It could not be sent: {entry.reason}"
        return Status(State.FAILED, Place.OUTBOX, at, detail, NOT_SENT, (Action.RETRY, Action.CANCEL), is_urgent=True)
    if entry.state == RowState.DISCARDED:
        return Status(State.CANCELLED, Place.OUTBOX, at, "It was given up before it started.")
    if entry.state == RowState.BLOCKED and facts.flow is not None and not facts.is_revoked:
        return _blocked(facts.flow, at)
    return _not_started(unsent.due_at, Place.OUTBOX, facts)


def _blocked(flow: Flow, at: datetime) -> Status:
    """A chord that has failed is not urgent, because Celery has told the application."""
    actions = (Action.CANCEL,) if flow.join.is_chord else (Action.START, Action.CANCEL)
    if flow.join.state not in {JoinState.HELD, JoinState.FAILED}:
        return Status(State.WAITING, Place.OUTBOX, at, f"It waits for other tasks: {members_done(flow)}.", "", actions)
    detail = f"It is held by a task that has not succeeded: {members_done(flow)}."
    return Status(State.WAITING, Place.OUTBOX, at, detail, HELD, actions, is_urgent=not flow.join.is_chord)


def _in_inbox(stored: Told, now: datetime) -> Status:
    known = {one.value.upper(): one for one in State}
    state = known.get(status_of(stored.state, stored.error_code), State.CANCELLED)
    at = _time(stored.occurred_at) if stored.occurred_at else now
    return Status(state, Place.INBOX, at, "Only its result is still kept.", stored.error_code)


def without_outcome(cause: str) -> str:
    """Return the cause of a failed delivery in the form that a failed task has: `Class at file:line`."""
    return cause.removeprefix(f"{Outcome.HANDLER_FAILED}: ")


def _time(text: str) -> datetime:
    return parse_time(text, "time")
