"""What happens to a set of deliveries: store the events, report each outcome, and acknowledge after COMMIT."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from orbit import tracing
from orbit.mysql.errors import unconfirmed_behind
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger, log_each
from orbit.sdk import Unavailable
from orbit.sdk.events.handling import Postponed
from orbit.sdk.usercode.exceptions import class_name, details, line_of
from receiver.inbox.groups import NoTurn
from receiver.inbox.outcome import REPAIR_HANDLER, Applied, EventConflict, EventRefused, HandlerFailed, Outcome
from receiver.inbox.policy import longest_wait
from receiver.inbox.schema import receiver_inbox
from receiver.inbox.settle import Settling, Undecided, facts_of
from receiver.observe.tally import Tally
from receiver.settings import DEFAULT_NAME

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
    from orbit.protocol.events.event import Event
    from orbit.sdk import Delivery, InvalidDelivery
    from orbit.sdk.events.handling import End
    from receiver.inbox.store import Store, Verdict
    from receiver.observe.outage import Outage
    from receiver.quarantine.keeper import Keep

_log: Final = get_logger(__name__)


class Receiver:
    """The handler for sets of deliveries. Any number of them can run at once. `tally` has what it did.

    If the database cannot be used, or COMMITs stay unconfirmed, the handler starts an `outage`. `keep`
    is called for each event that was not stored, so that it gets into the quarantine if it belongs there.
    """

    def __init__(
        self,
        store: Store,
        *,
        draining: asyncio.Event,
        outage: Outage,
        keep: Keep = lambda *_: None,
        name: str = DEFAULT_NAME,
        subscription_id: str = "",
    ) -> None:
        self._subscription_id = subscription_id
        self._store = store
        self._name = name
        self._draining = draining
        self._outage = outage
        self._keep = keep
        self.tally = Tally()

    async def __call__(self, deliveries: Sequence[Delivery], end: End) -> None:
        """Store the events. Each ends by itself: committed, or with EventRefused, Undecided, Unavailable or Postponed.

        Safe to cancel: if a COMMIT was in progress, the open events are reported as unconfirmed.
        """
        begun, undecided, spans = time.monotonic(), dict(enumerate(deliveries)), self._spans(deliveries)

        def decided(positions: list[int], verdict: Verdict) -> None:
            those = [undecided.pop(one) for one in positions]
            for one in positions if spans else ():
                _end_spans(*spans[one], verdict)
            if isinstance(verdict, Applied):
                self._stored(those, verdict, begun)
                end(those, None)
            elif isinstance(verdict, EventRefused):
                for delivery in those:
                    refusals.create_task(self._refused(delivery, verdict, end), name="receiver-refusal")
            else:
                for delivery in those:
                    end([delivery], self._undecided(delivery, verdict))

        try:
            async with asyncio.TaskGroup() as refusals:
                await Settling(
                    self._store,
                    [one.event for one in deliveries],
                    decided,
                    lease_until=lease_clock.from_monotonic(min(one.deadline for one in deliveries)),
                    draining=self._draining,
                    doubted=self._doubt,
                    away=lambda: self._outage.lasts,
                ).run()
        except asyncio.CancelledError as error:
            outcome = Outcome.UNAVAILABLE if unconfirmed_behind(error) is None else Outcome.UNCONFIRMED
            for position, delivery in undecided.items():
                self._report(outcome, delivery, reason="cancelled")
                if spans:
                    _end_spans(*spans[position], error)
            raise

    def _spans(self, deliveries: Sequence[Delivery]) -> list[tuple[tracing.Span, tracing.Span]]:
        spans = []
        for one in deliveries:
            if not isinstance(span := tracing.delivery(one.event, self._subscription_id, one.trace), tracing.Span):
                return []
            with span.resumed():
                storage = tracing.storage(one.event, table=receiver_inbox.name, consumer_name=self._name)
            assert isinstance(storage, tracing.Span)
            spans.append((span, storage))
        return spans

    def _stored(self, deliveries: Sequence[Delivery], applied: Applied, begun: float) -> None:
        self._outage.stored()
        for one in deliveries:
            self._outage.breaker.stored(one.event.event_id, handled=applied.applied and not applied.duplicate)
            self.tally.stored(one.event, applied, begun)
        self._report(applied.outcome, *deliveries)

    async def _refused(self, delivery: Delivery, error: EventRefused, end: End) -> None:
        """Report a refusal. If the handler is broken for all events, wait and give the delivery back."""
        breaker, event = self._outage.breaker, delivery.event
        self.tally.settled(event.event_id)
        self._report_refusal(delivery, error)
        broken = spared = False
        if isinstance(error, HandlerFailed):
            breaker.failed(event.event_id, error.cause)
            broken, spared = breaker.failure is not None, breaker.spare(event, delivery.attempt)
        # A broken handler fails a whole window, which would leave no room in the quarantine. These events come again.
        if spared or not broken or delivery.attempt >= delivery.attempt_budget:
            self._keep(delivery.delivery_id, event, error.outcome, error)
        if spared:
            at_most_s = longest_wait(delivery.deadline - time.monotonic())
            await breaker.hold(event, at_most_s=at_most_s, draining=self._draining)
        else:
            self._note_attempt(delivery)
        end([delivery], Postponed() if spared else error)

    def _undecided(self, delivery: Delivery, error: Exception) -> Exception:
        """Report an event that is not tried again in this lease. Return what its delivery ends with."""
        if not isinstance(error, Undecided):
            self._note_attempt(delivery)
            self._report(Outcome.UNAVAILABLE, delivery, reason=f"unexpected {class_name(error)} at {line_of(error)}")
            return error
        if isinstance(error.failure, NoTurn) and not error.started:
            _log.debug("event postponed", event_id=delivery.event.event_id)
            return Postponed()
        if error.started:
            self._note_attempt(delivery)
        self._report_undecided(delivery, error)
        self._keep(delivery.delivery_id, delivery.event, error.outcome, error.failure)
        if error.pause:
            self._outage.begin(error.failure)
        elif error.started:
            return error
        elif not self._outage.lasts:
            return Postponed()  # only the end of an outage would end a pause
        return Unavailable(started=error.started)

    def invalid(self, delivery: InvalidDelivery) -> None:
        """Log a delivery with an invalid event."""
        self.tally.count(Outcome.INVALID)
        self.tally.refuse(delivery.event_id or delivery.delivery_id, None, Outcome.INVALID, str(delivery.error))
        self._note_attempt(delivery)
        _log.error(
            "event invalid",
            outcome=str(Outcome.INVALID),
            event_id=delivery.event_id,
            delivery_id=delivery.delivery_id,
            delivery_attempt=delivery.attempt,
            reason=str(delivery.error),
        )
        self._keep(delivery.delivery_id, delivery.text, Outcome.INVALID, delivery.error)

    def _doubt(self, events: Sequence[Event], failure: CommitUnconfirmed | NotCommitted) -> None:
        self._outage.doubt(events[0], failure)
        for event in events:
            self.tally.doubt(event.event_id)

    def _note_attempt(self, delivery: Delivery | InvalidDelivery) -> None:
        """Count an event that was not stored by how often the platform will deliver it again."""
        left = max(0, delivery.attempt_budget - delivery.attempt)
        self.tally.attempts_left.add(left)
        self.tally.last_attempts += left == 0

    def _report_refusal(self, delivery: Delivery, error: EventRefused) -> None:
        reason = error.cause if isinstance(error, HandlerFailed) else str(error)
        self.tally.refuse(delivery.event.event_id, delivery.event.task_id, error.outcome, reason)
        if isinstance(error, EventConflict):
            self._report(
                error.outcome, delivery, recorded_sha256=error.recorded_sha256, given_sha256=error.given_sha256
            )
        elif isinstance(error, HandlerFailed):
            more = {} if error.error is None else details(error.error)
            self._report(error.outcome, delivery, quiet=False, reason=str(error), todo=REPAIR_HANDLER, **more)
        else:
            self._report(error.outcome, delivery, reason=str(error))

    def _report_undecided(self, delivery: Delivery, error: Undecided) -> None:
        failure = error.failure
        if error.outcome is Outcome.INVALID:
            self.tally.refuse(delivery.event.event_id, delivery.event.task_id, error.outcome, str(failure))
        # One line says that there is an outage. The events that were in hand then add nothing to it.
        known = self._outage.lasts and error.outcome is Outcome.UNAVAILABLE
        self._report(
            error.outcome,
            delivery,
            quiet=known and delivery.attempt < delivery.attempt_budget,
            **facts_of(failure),
            paused=error.pause,
        )

    def _report(self, outcome: Outcome, *deliveries: Delivery, quiet: bool = False, **facts: str | int | None) -> None:
        """Log one line for each event, and count it. With `quiet`, the line is only for the level DEBUG."""
        self.tally.count(outcome, len(deliveries))
        word, level = str(outcome), "debug" if quiet else "info"
        if not outcome.acknowledged and not quiet:
            level = "warning" if outcome in {Outcome.UNCONFIRMED, Outcome.UNAVAILABLE} else "error"
        rows = [
            {
                "outcome": word,
                "event_id": one.event.event_id,
                "task_id": one.event.task_id,
                "task_version": one.event.task_version,
                "delivery_attempt": one.attempt,
                **facts,
            }
            for one in deliveries
        ]
        log_each(__name__, level, f"event {outcome}", rows)


def _end_spans(delivery: tracing.Span, storage: tracing.Span, verdict: Applied | BaseException) -> None:
    if isinstance(verdict, Applied):
        storage.note({"receiver.outcome": str(verdict.outcome)})
    elif isinstance(verdict, Undecided) and verdict.failure.errno is not None:
        storage.note({"db.response.status_code": str(verdict.failure.errno)})
    for span in (storage, delivery):
        span.end(None if isinstance(verdict, Applied) else type(verdict).__name__)
