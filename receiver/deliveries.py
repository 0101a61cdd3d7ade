"""What happens to each delivery: store its event, report the outcome, and let the SDK acknowledge it after COMMIT."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from orbit import tracing
from orbit.mysql.errors import unconfirmed_behind
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger
from orbit.sdk import Unavailable
from orbit.sdk.events.handling import Postponed
from orbit.sdk.usercode.exceptions import details
from receiver.inbox.outcome import REPAIR_HANDLER, EventConflict, EventRefused, HandlerFailed, Outcome
from receiver.inbox.pacing import NoTurn
from receiver.inbox.policy import longest_wait
from receiver.inbox.schema import receiver_inbox
from receiver.inbox.settle import Undecided, settle
from receiver.settings import DEFAULT_NAME
from receiver.tally import Tally

if TYPE_CHECKING:
    from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
    from orbit.protocol.events.event import Event
    from orbit.sdk import Delivery, InvalidDelivery
    from receiver.inbox.outcome import Applied
    from receiver.inbox.store import Store
    from receiver.outage import Outage
    from receiver.quarantine.keeper import Keep

_log: Final = get_logger(__name__)


class Receiver:
    """The handler for deliveries. Any number of them can run at once. `tally` has what it did.

    If the database cannot be used, or COMMITs stay unconfirmed, the handler starts an `outage` before it raises. `keep`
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
    ) -> None:
        self._store = store
        self._name = name
        self._draining = draining
        self._outage = outage
        self._keep = keep
        self.tally = Tally()

    async def __call__(self, delivery: Delivery) -> None:
        """Store the event. When this returns, the SDK acknowledges it.

        Raises EventRefused, Undecided, Unavailable and Postponed.
        Safe to cancel: if a COMMIT was in progress, the event is reported as unconfirmed.
        """
        begun = time.monotonic()
        try:
            applied = await self._settle(delivery)
        except EventRefused as error:
            self.tally.settled(delivery.event.event_id)
            self._report_refusal(delivery, error)
            self._keep(delivery.delivery_id, delivery.event, error.outcome, error)
            if isinstance(error, HandlerFailed):
                await self._spare(delivery, error)
            self._note_attempt(delivery)
            raise
        except Undecided as error:
            if isinstance(error.failure, NoTurn) and not error.started:
                _log.debug("event postponed", event_id=delivery.event.event_id)
                raise Postponed from None
            if error.started:
                self._note_attempt(delivery)
            self._report_undecided(delivery, error)
            self._keep(delivery.delivery_id, delivery.event, error.outcome, error.failure)
            if error.pause:
                self._outage.begin(error.failure)
            elif error.started:
                raise
            raise Unavailable(started=error.started) from None
        except asyncio.CancelledError as error:
            in_doubt = unconfirmed_behind(error) is not None
            self._report(Outcome.UNCONFIRMED if in_doubt else Outcome.UNAVAILABLE, delivery, reason="cancelled")
            raise
        self._outage.stored()
        self._outage.breaker.stored(delivery.event.event_id, handled=applied.applied and not applied.duplicate)
        self.tally.stored(delivery.event, applied, begun)
        self._report(applied.outcome, delivery)

    async def _spare(self, delivery: Delivery, error: HandlerFailed) -> None:
        """If the handler is broken for all events, wait and raise Postponed."""
        breaker, event_id = self._outage.breaker, delivery.event.event_id
        breaker.failed(event_id, error.cause)
        if breaker.spares(delivery.attempt):
            at_most_s = longest_wait(delivery.deadline - time.monotonic())
            await breaker.hold(event_id, at_most_s=at_most_s, draining=self._draining)
            raise Postponed from None

    async def _settle(self, delivery: Delivery) -> Applied:
        with tracing.storage(delivery.event, table=receiver_inbox.name, consumer_name=self._name) as span:
            try:
                applied = await settle(
                    self._store,
                    delivery.event,
                    lease_until=lease_clock.from_monotonic(delivery.deadline),
                    draining=self._draining,
                    doubted=lambda failure: self._doubt(delivery.event, failure),
                    away=lambda: self._outage.lasts,
                )
            except Undecided as error:
                if span is not None and error.failure.errno is not None:
                    span.note({"db.response.status_code": str(error.failure.errno)})
                raise
            if span is not None:
                span.note({"receiver.outcome": str(applied.outcome)})
            return applied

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

    def _doubt(self, event: Event, failure: CommitUnconfirmed | NotCommitted) -> None:
        self._outage.doubt(event, failure)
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
            failure=type(failure).__name__,
            errno=failure.errno,
            kind=str(failure.kind),
            reason=failure.reason or None,
            paused=error.pause,
        )

    def _report(
        self, outcome: Outcome, delivery: Delivery, *, quiet: bool = False, **facts: str | int | bool | None
    ) -> None:
        """Log one line for this event, and count it. With `quiet`, the line is only for the level DEBUG."""
        self.tally.count(outcome)
        write = _log.debug if quiet else _log.info
        if not outcome.acknowledged and not quiet:
            write = _log.warning if outcome in {Outcome.UNCONFIRMED, Outcome.UNAVAILABLE} else _log.error
        write(
            f"event {outcome}",
            outcome=str(outcome),
            event_id=delivery.event.event_id,
            task_id=delivery.event.task_id,
            task_version=delivery.event.task_version,
            delivery_attempt=delivery.attempt,
            **facts,
        )
