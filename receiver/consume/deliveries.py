"""Handle the deliveries that the SDK's `EventConsumer` receives from Orbit.

A delivery carries one event, usually a task's result. `DeliveryHandler` puts the events into the `InboxQueue`, which
stores them in MySQL and yields a decision for each: `Acknowledge` (it is committed), `Release` (Orbit should deliver it
again later) or `Pause` (the database is unavailable). This module counts, logs and traces each decision, and passes it
on to Orbit.

Orbit *leases* a delivery to one receiver at a time, until a deadline. The delivery's `epoch` numbers these leases, from
1. It also has a limited number of *attempts* (its budget), but a lease that fails only uses one up if the decision says
`uses_attempt`. An event that has merely waited too long keeps its attempt.

"The handler" in comments is the user's function that runs in the storing transaction, while `event.handler` is the name
of the task's type. The `Tally` has this process's counters, for its metrics and health checks.

An `exactly_once` task is a special case. Its worker only hands the payload back as the result, and the task's real
function, its *body*, runs here, in the transaction that stores this result.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

from orbit import tracing
from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, Kind, NotCommitted
from orbit.protocol.celery_names import CARRIERS, TASK_LABEL
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger, log_each
from orbit.runtime.task_logs import escaped, id_label
from orbit.sdk import RetryLater, Unavailable
from orbit.sdk.events.handling import NeverAtOnce
from orbit.sdk.usercode.exceptions import class_name, details, line_of
from receiver.app.exactly_once import USE_ONCE_ADVICE
from receiver.django.installed import DJANGO_TASK_HANDLER
from receiver.encryption.cipher import RESTORE_KEY_ADVICE, KeyMissing
from receiver.handler.hand_backs import CELERY_BODIES, awaits_body, handed_back_versions
from receiver.inbox.attempts import GivingUp, Retrying
from receiver.inbox.decision import Acknowledge, Pause, Release, retry_delay
from receiver.inbox.outcome import (
    FIX_HANDLER_ADVICE,
    Discarded,
    EventConflict,
    EventRefused,
    HandlerFailed,
    Outcome,
    failure_log_fields,
)
from receiver.inbox.queue import Entry
from receiver.observe.backlog import DISCARDED
from receiver.quarantine.refusal import UnparsedEvent
from receiver.records.schema import receiver_inbox

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.sdk import Delivery, InvalidDelivery
    from orbit.sdk.events.handling import End
    from receiver.consume.own_retries import OwnRetries
    from receiver.inbox.queue import FinalDecision, InboxQueue
    from receiver.observe.tally import Tally
    from receiver.quarantine.keeper import KeepRefusedEvent

_AFTER_DEPLOY: Final = "nothing, if a newer release knows this task: the result waits for one of its processes"

_log: Final = get_logger(__name__)


class DeliveryHandler:
    """The consumer's callback for a batch of deliveries. Any number of calls can run at once.

    `keep` is called for each event that was not stored, and writes it to the quarantine (the dead-letter table) if it
    belongs there.
    """

    def __init__(
        self,
        queue: InboxQueue,
        tally: Tally,
        keep: KeepRefusedEvent,
        *,
        own_retries: OwnRetries,
        name: str,
        subscription_id: str,
    ) -> None:
        self._queue = queue
        self._own_retries = own_retries
        self._tally = tally
        self._keep = keep
        self._name = name
        self._subscription_id = subscription_id
        self._last_logged_outage = 0

    async def __call__(self, deliveries: Sequence[Delivery], end: End) -> None:
        """Store the events, and call `end` for each delivery as soon as its event is decided.

        `end` acknowledges deliveries if it is given None, and otherwise releases them as the given exception says. A
        decision takes one of three paths:

        1. The event is committed. Its delivery is acknowledged.
        2. A function with retry rules of its own, such as the body of a Celery task, has failed, and has raised
           `Retrying` or `GivingUp`. `OwnRetries` chooses the delay, or records the final failure in the quarantine.
        3. Anything else has kept the event from being stored. It is logged and offered to the quarantine, and its
           delivery is released.

        In the last two, a task may have given up for good. Its delivery is then released like the others, and
        *discarded* in Orbit at the end, so that it never comes again.

        Safe to cancel: an undecided event is then counted as unconfirmed if it may be committed, and otherwise as
        unavailable.
        """
        started_at = time.monotonic()
        spans = self._start_spans(deliveries)
        # A delivery's deadline is a monotonic time. The queue uses the lease clock instead, which differs from that by
        # the time for which the machine was suspended.
        clock_offset_s = lease_clock.from_monotonic(0.0)
        last_applied_at = self._tally.last_applied_at
        undecided = {
            position: Entry(
                event=delivery.event,
                position=position,
                deadline=delivery.deadline + clock_offset_s,
                attempt=delivery.attempt,
                epoch=delivery.epoch,
                low_priority=delivery.epoch > 1,  # the epoch counts the delivery's leases, so this is a redelivery
            )
            for position, delivery in enumerate(deliveries)
        }
        # The deliveries to discard in Orbit, which is only possible after they were released.
        given_up: list[str] = []
        try:
            async with aclosing(self._queue.put(list(undecided.values()))) as decisions:
                async for decision, entries in decisions:
                    decided = [deliveries[entry.position] for entry in entries]
                    for entry in entries:
                        del undecided[entry.position]
                        if spans:
                            _end_spans(*spans[entry.position], decision)
                    if isinstance(decision, Acknowledge):
                        report_stored(self._tally, decision, entries, started_at)
                        end(decided, None)
                        continue
                    if (own_decision := _own_retry_decision(decision)) is not None:
                        # Such a function is called for one event, so its exception decides about no other.
                        (delivery,) = decided
                        release = await self._own_retries.prepare_release(delivery, own_decision)
                        if release.cause == DISCARDED:
                            given_up.append(delivery.delivery_id)
                        end(decided, release)
                        continue
                    self._report_failures(
                        decided, entries, decision, none_applied=self._tally.last_applied_at == last_applied_at
                    )
                    if isinstance(decision.error, Discarded):
                        # The event is discarded in the quarantine, but Orbit still delivers it. If it is for the body
                        # of a Celery task, that task may have given up by itself (path 2), in a process that died
                        # before it told Orbit. No operator would finish that discard, so it is done here.
                        # `handed_back_versions` reads the tag in the result that tells which kind of body it is for.
                        given_up += [
                            delivery.delivery_id
                            for delivery in decided
                            if handed_back_versions(delivery.event) in CELERY_BODIES
                        ]
                    end(decided, _exception_for_sdk(decision))
            await self._own_retries.discard(given_up)
        except asyncio.CancelledError as error:
            for position, entry in undecided.items():
                outcome = Outcome.UNCONFIRMED if entry.unconfirmed else Outcome.UNAVAILABLE
                _count_and_log(self._tally, outcome, [entry], reason="cancelled")
                for span in reversed(spans[position]) if spans else ():
                    span.end(type(error).__name__)
            raise

    def invalid(self, delivery: InvalidDelivery) -> None:
        """Report a delivery whose event the SDK could not read, and offer its text to the quarantine.

        The SDK calls this. It always raises RetryLater, so that the delivery waits like any other that has failed.
        """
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
        raise RetryLater(retry_delay(delivery.attempt), cause=Outcome.INVALID.value)

    def _report_failures(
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
        fields = _error_log_fields(error) | _event_log_fields(entry)
        if _is_slow_body(entry, error):
            fields["todo"] = f"if this task is too slow for exactly_once, {USE_ONCE_ADVICE}"
        # `Kind.RETRY` is a conflict with another transaction, which has nothing to do with an outage.
        is_due_to_outage = (
            self._queue.health.outage and isinstance(error, NotCommitted) and error.kind is not Kind.RETRY
        )
        # An event is postponed if it was not its fault that it could not be stored in time, so it keeps its attempt.
        postponed = not decision.uses_attempt and not isinstance(error, HandlerFailed)
        if isinstance(decision, Release) and postponed and not is_due_to_outage:
            if decision.delay_s:  # without a delay, the event has only waited in the queue for too long
                fields["reason"] = "its call is unusually slow, as when another transaction locks a row that it needs"
            row = {"event_id": entry.event.event_id, "delay_s": decision.delay_s, **fields}
            log_each(__name__, "warning" if decision.delay_s else "debug", "event postponed", [row])
            return
        if decision.uses_attempt:
            self._count_attempt(entry.attempt, budget)
        if isinstance(error, DatabaseError):
            fields["paused"] = paused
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

        `health.outage` says whether the database is unavailable now, and `health.outages` counts the outages so far.
        The first call in an outage returns false, and remembers that count as the outage's number.
        """
        if outcome is not Outcome.UNAVAILABLE or not self._queue.health.outage:
            return False
        logged, self._last_logged_outage = self._last_logged_outage, self._queue.health.outages
        return logged == self._last_logged_outage

    def _count_attempt(self, attempt: int, budget: int) -> None:
        """Record in the metrics how many attempts are left for an event that was not stored."""
        self._tally.attempts_left.add(max(0, budget - attempt))
        self._tally.last_attempts += attempt >= budget

    def _start_spans(self, deliveries: Sequence[Delivery]) -> list[tuple[tracing.Span, tracing.Span]]:
        """Start a delivery span and a storage span for each delivery. Return an empty list if tracing is off."""
        spans = []
        for delivery in deliveries:
            if not isinstance(
                span := tracing.delivery(delivery.event, self._subscription_id, delivery.trace), tracing.Span
            ):
                return []
            with span.resumed():
                storage = tracing.storage(delivery.event, table=receiver_inbox.name, consumer_name=self._name)
            assert isinstance(storage, tracing.Span)
            spans.append((span, storage))
        return spans


def report_stored(tally: Tally, decision: Acknowledge, entries: Sequence[Entry], started_at: float) -> None:
    """Count and log events that are committed. `started_at` is when their handling began, by `time.monotonic()`."""
    for entry in entries:
        tally.record_stored(entry.event, decision.applied, started_at)
        # This is logged here, because the task's worker may have died without logging anything.
        if entry.event.state == "NEEDS_REVIEW" and decision.applied.outcome is Outcome.APPLIED:
            fields = {"task_id": entry.event.task_id, "error_code": entry.event.error_code, **_event_log_fields(entry)}
            _log.warning("task needs review", **fields, todo="decide on the dashboard, or run: receiver tasks")
    _count_and_log(tally, decision.applied.outcome, entries)


def _own_retry_decision(decision: Release | Pause) -> Retrying | GivingUp | None:
    """Return the exception by which a function with its own retry rules has asked to retry or to give up, if any."""
    error = decision.error.error if isinstance(decision.error, HandlerFailed) else None
    return error if isinstance(error, Retrying | GivingUp) else None


def _exception_for_sdk(decision: Release | Pause) -> Exception:
    """Return the exception that tells the SDK how to end the delivery: pause, retry later, or let the lease end."""
    if isinstance(decision, Pause):
        # For the SDK, `started` means that the delivery uses up an attempt.
        return Unavailable(started=decision.uses_attempt)
    if decision.delay_s is None:
        return decision.error  # an ordinary exception uses an attempt, and the event comes again when its lease ends
    # `NeverAtOnce` and `RetryLater` only differ for an older Orbit, which ignores delays. There, `NeverAtOnce` always
    # uses an attempt, so that an event whose handler fails is not redelivered without end.
    retry_class = NeverAtOnce if isinstance(decision.error, HandlerFailed) else RetryLater
    return retry_class(decision.delay_s, started=decision.uses_attempt, cause=_release_cause(decision))


def _release_cause(decision: Release) -> str | None:
    """Return the text by which Orbit groups failed deliveries. It has nothing of the event or of an error's message."""
    if isinstance(decision.error, HandlerFailed):
        return f"{decision.outcome}: {decision.error.signature}"
    if isinstance(decision.error, Discarded):
        return DISCARDED
    return decision.outcome.value if decision.uses_attempt else None


def _error_log_fields(error: Exception) -> dict[str, Any]:
    if isinstance(error, CommitUnconfirmed | NotCommitted):
        return failure_log_fields(error)
    if isinstance(error, EventConflict):
        # Two events have the same id: these are the digests of the stored one and of the one that has just arrived.
        return {"recorded_sha256": error.recorded_sha256, "given_sha256": error.given_sha256}
    if isinstance(error, HandlerFailed) and error.unknown_type:
        return {"reason": str(error), "todo": _AFTER_DEPLOY}
    if isinstance(error, HandlerFailed):
        todo = RESTORE_KEY_ADVICE if isinstance(error.error, KeyMissing) else FIX_HANDLER_ADVICE
        return {"reason": str(error), "todo": todo, **({} if error.error is None else details(error.error))}
    if isinstance(error, EventRefused):
        return {"reason": str(error)}
    return {"reason": f"unexpected {class_name(error)} at {line_of(error)}"}  # its text can contain secrets


def _is_slow_body(entry: Entry, error: Exception) -> bool:
    """Whether the event's transaction has timed out while it ran the body of an `exactly_once` task."""
    has_timed_out = isinstance(error, HandlerFailed) and error.exception == TimeoutError.__name__
    return has_timed_out and awaits_body(entry.event.task_id, entry.event.result)


def _event_log_fields(entry: Entry) -> dict[str, str]:
    """Return the key, the handler name and the label `id`, by which an operator recognises the event's task."""
    names = {name: value for name in ("key", "handler") if (value := getattr(entry.event, name))}
    return names | id_label(entry.event.labels)


def _task_log_fields(entry: Entry) -> dict[str, str]:
    """Return the task's name and Celery's id, in the fields that the task's own log records have."""
    name, labels = entry.event.handler, entry.event.labels
    # These task types of Orbit run many different tasks of the application, whose real name is in a label.
    if name in CARRIERS or name == DJANGO_TASK_HANDLER:
        name = labels.get(TASK_LABEL, name)
    fields = {"task_name": name, **id_label(labels)} if name else {}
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
    log_each(__name__, level, f"event {outcome}", rows)


def _end_spans(delivery: tracing.Span, storage: tracing.Span, decision: FinalDecision) -> None:
    failure = None
    if isinstance(decision, Acknowledge):
        storage.note({"receiver.outcome": str(decision.applied.outcome)})
    elif isinstance(decision.error, DatabaseError):
        failure = "Undecided"
        if decision.error.errno is not None:
            storage.note({"db.response.status_code": str(decision.error.errno)})
    else:
        failure = type(decision.error).__name__
    for span in (storage, delivery):
        span.end(failure)
