"""Has the events of deliveries stored, and passes the decision about each on to Orbit.

A delivery is only acknowledged after its event has committed. Otherwise, it is released, and only uses up one of its
attempts if the decision says so.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import aclosing
from typing import TYPE_CHECKING

from orbit import tracing
from orbit.mysql.errors import DatabaseError, Kind
from orbit.sdk import RetryLater, Unavailable
from receiver.core.consume.reporting import FailureReporter, report_stored
from receiver.core.inbox.cause import CONNECTION_LOST
from receiver.core.inbox.decision import Acknowledge, Pause, Release, retry_delay
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import (
    Discarded,
    HandlerFailed,
    Outcome,
)
from receiver.core.records.schema import receiver_inbox

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.sdk import Delivery, InvalidDelivery
    from orbit.sdk.events.handling import End
    from receiver.core.inbox.decision import FinalDecision
    from receiver.core.inbox.queue import InboxQueue
    from receiver.core.observe.tally import Tally
    from receiver.core.quarantine.keeper import KeepRefusedEvent


class DeliveryHandler:
    """The consumer's callback for a batch of deliveries. Any number of calls can run at once.

    If the leases are renewed, the consumer must pass each new deadline to `renew`.
    """

    def __init__(
        self,
        queue: InboxQueue,
        tally: Tally,
        keep: KeepRefusedEvent,
        *,
        name: str,
        subscription_id: str,
        is_renewed: bool = False,
    ) -> None:
        self._queue = queue
        self._tally = tally
        self._reporter = FailureReporter(queue.health, tally, keep)
        self._name = name
        self._subscription_id = subscription_id
        self._is_renewed = is_renewed
        self._entries: dict[str, Entry] = {}
        """The undecided ones, by the ids of their deliveries."""

    def renew(self, delivery_id: str, deadline: float) -> None:
        if (entry := self._entries.get(delivery_id)) is not None:
            entry.renew(deadline)

    async def __call__(self, deliveries: Sequence[Delivery], end: End) -> None:
        """Store the events, and call `end` for each delivery as soon as its event is decided.

        `end` acknowledges deliveries if it is given None, and otherwise releases them as the given exception says.

        Safe to cancel: an undecided event is then counted as unconfirmed if it may be committed, and otherwise as
        unavailable.
        """
        started_at = time.monotonic()
        spans = self._start_spans(deliveries)
        # A delivery's deadline is a monotonic time. The queue uses the lease clock instead, which differs from that by
        # the time for which the machine was suspended.
        clock_offset_s = self._queue.clock.from_monotonic(0.0)
        last_applied_at = self._tally.last_applied_at
        undecided = {
            position: Entry(
                event=delivery.event,
                position=position,
                deadline=delivery.deadline + clock_offset_s,
                attempt=delivery.attempt,
                epoch=delivery.epoch,
                low_priority=delivery.delayed,
                was_tried=_was_tried(delivery),
                is_renewed=self._is_renewed,
            )
            for position, delivery in enumerate(deliveries)
        }
        self._entries |= {deliveries[position].delivery_id: entry for position, entry in undecided.items()}
        try:
            async with aclosing(self._queue.put(list(undecided.values()))) as decisions:
                async for decision, entries in decisions:
                    decided = [deliveries[entry.position] for entry in entries]
                    for entry in entries:
                        del undecided[entry.position]
                        self._entries.pop(deliveries[entry.position].delivery_id, None)
                        if spans:
                            _end_spans(*spans[entry.position], decision)
                    if isinstance(decision, Acknowledge):
                        report_stored(self._tally, decision, entries, started_at)
                        end(decided, None)
                    else:
                        none_applied = self._tally.last_applied_at == last_applied_at
                        self._reporter.report_failures(decided, entries, decision, none_applied=none_applied)
                        end(decided, _exception_for_sdk(decision))
        except asyncio.CancelledError as error:
            for position, entry in undecided.items():
                self._entries.pop(deliveries[position].delivery_id, None)
                self._reporter.report_cancelled(entry)
                for span in reversed(spans[position]) if spans else ():
                    span.end(type(error).__name__)
            if self._queue.in_order:  # otherwise, all results would wait for the end of these leases
                end([deliveries[position] for position in undecided], RetryLater(0, started=False))
            raise

    def invalid(self, delivery: InvalidDelivery) -> None:
        """Report a delivery whose event the SDK could not read, and offer its text to the quarantine.

        The SDK calls this. It always raises RetryLater, so that the delivery waits like any other that has failed.
        """
        self._reporter.report_invalid(delivery)
        raise RetryLater(retry_delay(delivery.attempt), cause=Outcome.INVALID.value)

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


def _was_tried(delivery: Delivery) -> bool:
    """Whether an earlier lease may have ended in a failure or a wait for a lock. The epoch counts the leases."""
    return delivery.attempt > 1 or (delivery.epoch > 1 and not delivery.given_back)


def _exception_for_sdk(decision: Release | Pause) -> Exception:
    """Return the exception that tells the SDK how to end the delivery: pause, retry later, or let the lease end."""
    # `Unavailable` takes no delay. With one, the consumer is paused a moment later, by the outage that has begun.
    if isinstance(decision, Pause) and decision.delay_s is None:
        # For the SDK, `started` means that the delivery uses up an attempt.
        return Unavailable(started=decision.uses_attempt)
    if decision.delay_s is None:
        return decision.error  # an ordinary exception uses an attempt, and the event comes again when its lease ends
    if isinstance(decision.error, Discarded):
        return RetryLater(decision.delay_s, started=decision.uses_attempt, discarded=True)
    return RetryLater(decision.delay_s, started=decision.uses_attempt, cause=_release_cause(decision))


def _release_cause(decision: Release | Pause) -> str | None:
    """Return the text by which Orbit groups failed deliveries. It has nothing of the event or of an error's message."""
    if isinstance(decision.error, HandlerFailed):
        return f"{decision.outcome}: {decision.error.signature}"
    if not decision.uses_attempt:
        return None
    is_lost = isinstance(decision.error, DatabaseError) and decision.error.kind is Kind.RECONNECT
    return CONNECTION_LOST if is_lost and decision.outcome is Outcome.UNAVAILABLE else decision.outcome.value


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
