"""Counts and logs what has become of each delivered event."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, Kind, NotCommitted
from orbit.protocol.celery_names import CARRIERS, DJANGO_TASK_HANDLER, TASK_LABEL
from orbit.runtime.logs import get_logger, log_each
from orbit.runtime.task_logs import escaped, id_label
from orbit.sdk.usercode.exceptions import class_name, details, line_of
from receiver.core.inbox.cause import KEY_MISSING, RESTORE_KEY_ADVICE, WATCHDOG_ADVICE
from receiver.core.inbox.decision import CONNECTION_TRIES, Acknowledge, Pause, QueueTimeout, Release, TypeHangs
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import (
    FIX_HANDLER_ADVICE,
    Discarded,
    EventConflict,
    EventRefused,
    HandlerFailed,
    Outcome,
    failure_log_fields,
)
from receiver.core.quarantine.failure import stack_text
from receiver.core.quarantine.refusal import UnparsedEvent

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.sdk import Delivery, InvalidDelivery
    from receiver.core.inbox.health import Health
    from receiver.core.observe.tally import Tally
    from receiver.core.quarantine.keeper import KeepRefusedEvent

MAX_CAUSES: Final = 1000
"""How many causes are remembered. It only bounds the memory: after so many, their stacks are logged once more."""

_OVERTAKEN: Final = "later results go first. If this one must not overwrite them, the handler needs a version column"
_AFTER_DEPLOY: Final = "nothing, if a newer release knows this task: the result waits for one of its processes"

_LOGGER: Final = "receiver.consume.deliveries"  # users' filters know this name
_log: Final = get_logger(_LOGGER)


class ExceptionFields:
    """Makes the log fields for a handler's exception: by default its stack, and only once for each cause."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def __call__(self, error: Exception) -> dict[str, Any]:
        if not isinstance(error, HandlerFailed) or error.error is None or error.unknown_type:
            return {}
        if whole := details(error.error):
            return whole
        if error.signature in self._logged:
            return {}
        if len(self._logged) >= MAX_CAUSES:
            self._logged.clear()
        self._logged.add(error.signature)
        return {"traceback": stack_text(error.error)}


class FailureReporter:
    """Counts and logs the events that were not stored, and offers them to the quarantine through `keep`."""

    def __init__(self, health: Health, tally: Tally, keep: KeepRefusedEvent) -> None:
        self._health, self._tally, self._keep = health, tally, keep
        self._last_logged_outage = 0
        self._exception_fields = ExceptionFields()

    def report_invalid(self, delivery: InvalidDelivery) -> None:
        """Report a delivery whose event the SDK could not read."""
        self._tally.count(Outcome.INVALID)
        self._count_attempt(delivery.attempt, delivery.attempt_budget)
        _log.error(
            "event invalid",
            outcome=str(Outcome.INVALID),
            event_id=delivery.event_id,
            delivery_id=delivery.delivery_id,
            delivery_attempt=delivery.attempt,
            reason=str(delivery.error),
        )
        self._keep(delivery.delivery_id, UnparsedEvent(delivery.text), Outcome.INVALID, delivery.error)

    def report_cancelled(self, entry: Entry) -> None:
        """Report an event that was still undecided at a cancellation."""
        outcome = Outcome.UNCONFIRMED if entry.unconfirmed else Outcome.UNAVAILABLE
        _count_and_log(self._tally, outcome, [entry], reason="cancelled")

    def report_failures(
        self, deliveries: Sequence[Delivery], entries: Sequence[Entry], decision: Release | Pause, *, none_applied: bool
    ) -> None:
        """Report events that were not stored. `none_applied`: this process has applied none since the batch began."""
        for delivery, entry in zip(deliveries, entries, strict=True):
            self._report_not_stored(delivery.delivery_id, delivery.attempt_budget, entry, decision)
            if isinstance(decision.error, HandlerFailed) and not decision.error.unknown_type:
                # The tally reports a broken handler after several `new` failures in a row. So a failure only counts as
                # new in the event's first delivery, and if no event was applied since this batch began. The queue tries
                # failing events last, so they fail in a row even if the handler works for all others.
                self._tally.record_handler_failure(decision.error.cause, new=entry.epoch == 1 and none_applied)

    def _report_not_stored(self, delivery_id: str, budget: int, entry: Entry, decision: Release | Pause) -> None:
        """Log and count an event that was not stored, and offer it to the quarantine.

        `budget` is the delivery's limit of attempts. An event that was discarded or merely postponed is only logged.
        """
        error, paused = decision.error, isinstance(decision, Pause)
        if isinstance(error, Discarded):
            _log.info("discarded event not stored", event_id=entry.event.event_id, delivery_id=delivery_id)
            return
        fields = _error_log_fields(error) | self._exception_fields(error) | _event_log_fields(entry)
        if isinstance(error, HandlerFailed):
            fields["delivery_id"] = delivery_id  # the advice needs it
        # `Kind.RETRY` is a conflict with another transaction, which has nothing to do with an outage.
        is_due_to_outage = self._health.outage and isinstance(error, NotCommitted) and error.kind is not Kind.RETRY
        # An event is postponed if it was not its fault that it could not be stored in time, so it keeps its attempt.
        postponed = not decision.uses_attempt and not isinstance(error, HandlerFailed)
        if isinstance(decision, Release) and postponed and not is_due_to_outage:
            was_blocked = bool(decision.delay_s) and type(error) is not QueueTimeout
            if was_blocked and isinstance(error, NotCommitted) and error.errno is not None:
                fields["reason"] = "another transaction locks a row, a table or a name of lock() that it needs"
            elif isinstance(error, TypeHangs):
                fields["reason"] = error.reason
            if was_blocked and entry.is_in_line:
                fields["todo"] = _OVERTAKEN
            row = {"event_id": entry.event.event_id, "delay_s": decision.delay_s, **fields}
            log_each(_LOGGER, "warning" if was_blocked else "debug", "event postponed", [row])
            return
        if decision.uses_attempt:
            self._count_attempt(entry.attempt, budget)
        if isinstance(error, DatabaseError):
            fields["paused"] = paused
            if _keeps_being_cut_off(entry, decision) and not self._health.outage:
                fields["todo"] = WATCHDOG_ADVICE
        # An outage fails many events, so only its first one is logged above debug level, and any in its last attempt.
        is_repeat = self._is_outage_already_logged(decision.outcome) and entry.attempt < budget
        # A task type that this process has no function for is normal during a deploy, so it is only a warning. If it
        # lasts, `status` and the alerts report it from the quarantine.
        is_unknown_type = isinstance(error, HandlerFailed) and error.unknown_type
        level = "warning" if is_unknown_type else None
        _count_and_log(self._tally, decision.outcome, [entry], level="debug" if is_repeat else level, **fields)
        self._keep(delivery_id, entry.event, decision.outcome, error)

    def _is_outage_already_logged(self, outcome: Outcome) -> bool:
        """Whether to keep an UNAVAILABLE event out of the log, because this outage has already logged one.

        The first call in an outage returns false, and remembers the outage's number.
        """
        if outcome is not Outcome.UNAVAILABLE or not self._health.outage:
            return False
        logged, self._last_logged_outage = self._last_logged_outage, self._health.outages
        return logged == self._last_logged_outage

    def _count_attempt(self, attempt: int, budget: int) -> None:
        """Record in the metrics how many attempts are left for an event that was not stored."""
        self._tally.attempts_left.add(max(0, budget - attempt))
        self._tally.last_attempts += attempt >= budget


def report_stored(tally: Tally, decision: Acknowledge, entries: Sequence[Entry], started_at: float) -> None:
    """Count and log events that are committed. `started_at` is when their handling began, by `time.monotonic()`."""
    for entry in entries:
        tally.record_stored(entry.event, decision.applied, started_at)
        # This is logged here, because the task's worker may have died without logging anything.
        if entry.event.state == "NEEDS_REVIEW" and decision.applied.outcome is Outcome.APPLIED:
            fields = {"task_id": entry.event.task_id, "error_code": entry.event.error_code, **_event_log_fields(entry)}
            _log.warning("task needs review", **fields, todo="decide on the dashboard, or run: receiver tasks")
    _count_and_log(tally, decision.applied.outcome, entries)


def _keeps_being_cut_off(entry: Entry, decision: Release | Pause) -> bool:
    """Whether the event was given up after several lost connections. In a drain, a single one is enough for that."""
    is_lost = isinstance(decision.error, DatabaseError) and decision.error.kind is Kind.RECONNECT
    return is_lost and decision.outcome is Outcome.UNAVAILABLE and entry.tries >= CONNECTION_TRIES


def _error_log_fields(error: Exception) -> dict[str, Any]:
    if isinstance(error, CommitUnconfirmed | NotCommitted):
        return failure_log_fields(error)
    if isinstance(error, EventConflict):
        return {"recorded_sha256": error.recorded_sha256, "given_sha256": error.given_sha256}
    if isinstance(error, HandlerFailed) and error.unknown_type:
        return {"reason": str(error), "todo": _AFTER_DEPLOY}
    if isinstance(error, HandlerFailed):
        todo = RESTORE_KEY_ADVICE if error.signature.startswith(KEY_MISSING) else FIX_HANDLER_ADVICE
        return {"reason": str(error), "todo": todo}
    if isinstance(error, EventRefused):
        return {"reason": str(error)}
    return {"reason": f"unexpected {class_name(error)} at {line_of(error)}"}  # its text can contain secrets


def _event_log_fields(entry: Entry) -> dict[str, str]:
    """Return the key, the handler name and the label `id`, by which an operator recognises the event's task."""
    names = {name: value for name in ("key", "handler") if (value := getattr(entry.event, name))}
    return names | id_label(entry.event.labels)


def _task_log_fields(entry: Entry) -> dict[str, str]:
    """Return the task's name and Celery's id, in the fields that the task's own log records have, and its key."""
    name, labels = entry.event.handler, entry.event.labels
    # These task types of Orbit run many different tasks of the application, whose real name is in a label.
    if name in CARRIERS or name == DJANGO_TASK_HANDLER:
        name = labels.get(TASK_LABEL, name)
    fields = {"task_name": name, **id_label(labels)} if name else {}
    if entry.event.key:
        fields["key"] = entry.event.key
    return {field: escaped(value) for field, value in fields.items()}


def _count_and_log(
    tally: Tally, outcome: Outcome, entries: Sequence[Entry], *, level: str | None = None, **fields: Any
) -> None:
    """Count the events, and log one line for each. Without a `level`, the outcome decides it."""
    tally.count(outcome, len(entries))
    outcome_name = str(outcome)
    if level is None:
        is_transient = outcome in {Outcome.UNCONFIRMED, Outcome.UNAVAILABLE}
        failure_level = "warning" if is_transient else "error"
        level = "info" if outcome.acknowledged else failure_level
    rows = [
        {
            "outcome": outcome_name,
            "event_id": entry.event.event_id,
            "task_id": entry.event.task_id,
            "task_version": entry.event.task_version,
            "delivery_attempt": entry.attempt,
            **fields,
            **_task_log_fields(entry),
        }
        for entry in entries
    ]
    log_each(_LOGGER, level, f"event {outcome}", rows)
