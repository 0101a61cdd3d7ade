"""Notice that the cause of failed events is repaired, so that they need not wait for hours until their next attempt.

A restart may bring new code, so it makes all of them due. After that, the receiver now and then reads one event of each
cause from Orbit and tries it without a delivery. If that is stored, the others of its cause become due. Neither way
uses an attempt.

During a deploy, a process of the older release refuses results of a new type, and Orbit may send them to it again and
again. So a process that knows the type does not wait for a delivery: it finds them in the quarantine and stores them.
Whoever gets the delivery later acknowledges a duplicate.

An operator can also request a retry; see `receiver.repair.results`. A worker takes such a request for a time, so that
no other runs the same failing function. If it dies, another takes the request later. That an event is stored only once
does not depend on this, but on the inbox.
"""

from __future__ import annotations

import asyncio
import dataclasses
import random
import time
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger
from orbit.sdk import DeliveryState, OrbitError
from orbit.sdk.usercode.exceptions import class_name, details, line_of
from receiver.consume.deliveries import report_stored
from receiver.inbox.attempts import RETRYING
from receiver.inbox.decision import Acknowledge
from receiver.inbox.outcome import EventRefused, HandlerFailed, NoRoute, Outcome, Undecided
from receiver.inbox.queue import Entry as QueueEntry
from receiver.observe.backlog import DISCARDED
from receiver.quarantine.refusal import GIVEN_UP_SUFFIX, RefusedEvent
from receiver.quarantine.retry import RETRY_TIMEOUT_S, retry_in_queue
from receiver.records.access import if_migrated
from receiver.records.quarantine import MAX_EVENTS
from receiver.repair import results
from receiver.restore.deliveries import discarded_in_orbit, fetch_events
from receiver.setup.binding import none_if_unsupported

if TYPE_CHECKING:
    from typing import Never

    from orbit.sdk import OrbitClient
    from receiver.inbox.queue import FinalDecision, InboxQueue
    from receiver.observe.tally import Tally
    from receiver.quarantine.rows import Quarantine, QuarantineEntry
    from receiver.setup.admission import Admission

PROBE_INTERVAL_S: Final = 15.0
TAKE_OVER_INTERVAL_S: Final = 1.0
EMBEDDED_TAKE_OVER_INTERVAL_S: Final = 10.0
"""Less often, because the application's server then also answers all queries of Orbit."""
MAX_CAUSES_PER_ROUND: Final = 16
"""Each round tries at most this many causes. If there are more, it chooses at random."""
TAKE_OVER_BATCH_SIZE: Final = 64
"""So many events are taken over together, which limits their memory."""
REQUEST_POLL_INTERVAL_S: Final = 3.0
REQUEST_LEASE_S: Final = int(2 * RETRY_TIMEOUT_S)

_log: Final = get_logger(__name__)


class EarlyRetry:
    """Retries one receiver's failed events before their next attempt is due.

    The tries use the receiver's own queue, so its limit on concurrency holds. An older node refuses to list failed
    deliveries or to make them due. No harm is done, because it does not delay them either.
    """

    def __init__(
        self,
        client: OrbitClient,
        subscription_id: str,
        queue: InboxQueue,
        quarantine: Quarantine,
        tally: Tally,
        *,
        admission: Admission,
    ) -> None:
        self._quarantine = quarantine
        self._client = client
        self._subscription_id = subscription_id
        self._queue = queue
        self._tally = tally
        self._admission = admission
        self._for_others: set[str] = set()
        """The requests whose function this process lacks, so that it reads their events only once."""

    async def start(self) -> None:
        """Make all failed events due, because a restart may bring repaired code. Safe to cancel.

        An error of Orbit is ignored, because `run` notices a repair too.
        """
        with suppress(OrbitError):
            failures = await self._client.list_failures(self._subscription_id)
            causes = [one.cause for one in failures.causes if one.waiting]
            if RETRYING not in causes:
                await self._make_due(None)
                return
            for cause in causes:  # a task's own countdown has nothing to do with a repair
                if cause != RETRYING:
                    await self._make_due(cause)

    async def run(self, *, embedded: bool) -> Never:
        """Retry until cancelled. Safe to cancel."""
        async with asyncio.TaskGroup() as group:
            if self._queue.has_handler:
                every_s = EMBEDDED_TAKE_OVER_INTERVAL_S if embedded else TAKE_OVER_INTERVAL_S
                group.create_task(self._keep_taking_over(every_s), name="receiver-take-over")
            await self._keep_trying_causes()
        raise AssertionError("both loops only end with an exception")

    async def follow_requests(self, draining: asyncio.Event) -> Never:
        """Carry out requested retries one by one, until cancelled. Safe to cancel."""
        while True:
            await asyncio.sleep(REQUEST_POLL_INTERVAL_S)
            if not self._queue.health.outage:
                # The request stays, and other lines report an outage, a restore or a missing table.
                with suppress(DatabaseError, OrbitError):
                    await self._take_requests(draining)

    async def _keep_taking_over(self, every_s: float) -> Never:
        """Try each event once that a receiver has refused for its type, if this one knows the type."""
        seen: set[str] = set()
        while True:
            await asyncio.sleep(every_s)
            with suppress(OrbitError, DatabaseError):  # the other loop reports what does not pass
                kept = (
                    set()
                    if self._queue.health.outage
                    else await if_migrated(self._quarantine.open_delivery_ids()) or set()
                )
                seen = kept - await self._take_over(kept - seen)

    async def _take_over(self, delivery_ids: set[str]) -> set[str]:
        """Look at these entries of the quarantine. Return those that could not be decided now."""
        if not delivery_ids:
            return set()
        unknown = {
            one.event_id: one.delivery_id
            for one in await self._quarantine.list_open(2 * MAX_EVENTS)
            # This is a stored format: in all releases, a detail begins with the class of the exception. The row may be
            # an older release's, which would not fill a column of its own.
            if one.delivery_id in delivery_ids and one.event_id and one.detail.startswith(NoRoute.__name__)
        }
        if not unknown:
            return set()
        if await self._is_paused():
            return set(unknown.values())
        discarded = await discarded_in_orbit(self._client, self._subscription_id, unknown.values())
        wanted, undecided = [name for name in unknown if unknown[name] not in discarded], set()
        for at in range(0, len(wanted), TAKE_OVER_BATCH_SIZE):
            read = fetch_events(self._client, self._subscription_id, wanted[at : at + TAKE_OVER_BATCH_SIZE])
            for event_id, decision in (
                await self._try([one async for one in read if self._queue.knows_task_type(one)])
            ).items():
                if not isinstance(decision, Acknowledge) and not isinstance(decision.error, EventRefused):
                    undecided.add(unknown[event_id])
        return undecided

    async def _keep_trying_causes(self) -> Never:
        """Try one failed event of each cause every PROBE_INTERVAL_S seconds, and copy Orbit's discards into the quarantine."""
        failing = True
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            try:
                # The quarantine has the failures of all receivers, so Orbit is left alone while there are none.
                kept = await if_migrated(self._quarantine.open_delivery_ids())
                failing = (failing or kept != set()) and await self._round()
                if kept:  # copy Orbit's discards, for readers of the quarantine that do not ask Orbit
                    await self._quarantine.discard(*await discarded_in_orbit(self._client, self._subscription_id, kept))
            except (OrbitError, DatabaseError) as error:
                if isinstance(error, OrbitError) and not error.temporary:  # other lines report an outage
                    _log.warning("failed events not tried early", reason=str(error))

    async def _round(self) -> bool:
        """Try one event of each cause. Return whether any were waiting."""
        failures = await none_if_unsupported(self._client.list_failures(self._subscription_id))
        causes_now = failures.causes if failures else []
        groups = [one for one in causes_now if one.waiting and one.cause not in {DISCARDED, RETRYING}]
        if not groups or self._queue.health.outage:
            return bool(groups)
        if await self._is_paused():
            return True
        causes = {one.event_id: one.cause for one in random.sample(groups, min(MAX_CAUSES_PER_ROUND, len(groups)))}
        events = [one async for one in fetch_events(self._client, self._subscription_id, list(causes))]
        for event_id, decision in (await self._try(events, largest_group=1)).items():
            if isinstance(decision, Acknowledge):
                await self._make_due(causes[event_id])
        return True

    async def _try(self, events: list[Event], largest_group: int = TAKE_OVER_BATCH_SIZE) -> dict[str, FinalDecision]:
        """Store events without their deliveries. Return the decisions by the events' ids."""
        begun, deadline = time.monotonic(), lease_clock.now() + PROBE_INTERVAL_S
        entries = [
            QueueEntry(event=one, deadline=deadline, low_priority=True, largest_group=largest_group) for one in events
        ]
        found: dict[str, FinalDecision] = {}
        async with aclosing(self._queue.put(entries)) as decisions:
            async for decision, decided in decisions:
                if isinstance(decision, Acknowledge):
                    report_stored(self._tally, decision, decided, begun)
                elif isinstance(decision.error, HandlerFailed) and not decision.error.unknown_type:
                    self._tally.record_handler_failure(decision.error.cause, new=False)
                found |= {one.event.event_id: decision for one in decided}
        return found

    async def _is_paused(self) -> bool:
        """Whoever pauses a subscription expects that nothing is stored, so each kind of retry asks first."""
        return not (await self._client.get_subscription(self._subscription_id)).enabled

    async def _make_due(self, cause: str | None) -> None:
        if count := await self._client.retry_failed(self._subscription_id, cause=cause):
            _log.info("failed events are due", count=count, cause=cause)

    async def _take_requests(self, draining: asyncio.Event) -> None:
        for_others = set()
        async for delivery_id in self._quarantine.requested_retries():
            if draining.is_set():
                return
            if delivery_id in self._for_others:
                for_others.add(delivery_id)
            elif await self._is_paused():
                return
            elif (found := await self._quarantine.read(delivery_id)) is not None:
                entry, event = found[0], _parse_event(found[1])
                if not self._has_function(entry, event):
                    for_others.add(delivery_id)
                elif await self._quarantine.take_request(delivery_id, REQUEST_LEASE_S, self._admission.check):
                    await self._carry_out(entry, event)
        self._for_others = for_others

    def _has_function(self, entry: QuarantineEntry, event: Event | str) -> bool:
        if entry.reason is Outcome.HANDLER_FAILED and not self._queue.has_handler:
            return False
        return isinstance(event, str) or self._queue.knows_task_type(event)

    async def _carry_out(self, entry: QuarantineEntry, event: Event | str) -> None:
        try:
            with self._admission.requested(entry.event_id):
                applied = await retry_in_queue(self._queue, self._quarantine, entry.delivery_id)
        except EventRefused as error:
            await self._refuse(entry, event, error.outcome, error)
        except Undecided as error:
            if error.outcome is Outcome.INVALID:
                await self._refuse(entry, event, error.outcome, error.failure)
            else:
                _log.warning(
                    "requested retry postponed", **_log_fields(entry), reason=str(error), delay_s=REQUEST_LEASE_S
                )
        except DatabaseError:
            raise
        except Exception as error:  # noqa: BLE001 - it would end every worker in turn; its text can contain secrets
            unexpected = Exception(f"unexpected {class_name(error)} at {line_of(error)}")
            await self._refuse(entry, event, Outcome.UNAVAILABLE, unexpected)
        else:
            if applied is not None:
                _log.info("requested retry stored", **_log_fields(entry), outcome=str(applied.outcome))
                await self._tell_orbit(entry)
                await self._quarantine.end_request(entry.delivery_id)

    async def _refuse(self, entry: QuarantineEntry, event: Event | str, outcome: Outcome, error: Exception) -> None:
        """Record the new cause, which ends the request. A discarded event stays so, and is not announced again."""
        refused = RefusedEvent.from_error(entry.delivery_id, event, outcome, error)
        if entry.has_given_up:
            refused = dataclasses.replace(refused, detail=f"{refused.detail}: {GIVEN_UP_SUFFIX}")
        raised = error.error if isinstance(error, HandlerFailed) else None
        _log.error(
            "requested retry failed", **_log_fields(entry), reason=refused.detail, **details(raised) if raised else {}
        )
        await self._quarantine.keep(refused, even_if_full=True)

    async def _tell_orbit(self, entry: QuarantineEntry) -> None:
        """Have a stored event delivered again, because only that acknowledges it."""
        client, subscription_id = self._client, self._subscription_id
        try:
            if entry.delivery_id == entry.event_id:
                await results.note_replayed(client, subscription_id, [entry.delivery_id])
            else:
                found = await results.find_deliveries(client, subscription_id, [entry.delivery_id])
                live = [one for one in found if one.state not in {DeliveryState.ACKED, DeliveryState.DISCARDED}]
                await results.redeliver(client, subscription_id, live, attempts=1)
        except OrbitError as error:
            if error.temporary:
                raise  # the request stays, and its next try finds the event stored
            _log.warning("Orbit not told of a stored event", **_log_fields(entry), reason=str(error))


def _parse_event(text: str) -> Event | str:
    """Return the event, or its text if it is not valid."""
    try:
        return Event.parse(text.encode())
    except (InvalidJSON, InvalidValue):
        return text


def _log_fields(entry: QuarantineEntry) -> dict[str, str | None]:
    return {"delivery_id": entry.delivery_id, "event_id": entry.event_id, "key": entry.key, "handler": entry.handler}
