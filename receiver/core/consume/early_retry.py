"""Retry failed events as soon as their cause may be fixed, so that they need not wait out hours of exponential backoff.

There are four mechanisms:

1. A restart may bring new code, so at the start, all failed deliveries are made due, except those with the cause
   RETRYING. This uses no attempt.

2. Probing. Periodically, one failed event of each cause is read from Orbit and tried without a delivery, which uses no
   attempt either. If it is stored, the other deliveries with that cause are made due.

3. Taking over. During a deploy, a process with the application's earlier code refuses results of a new task type, and
   Orbit may send them to it again and again. So a process that knows the type does not wait for a delivery: it finds
   them in the quarantine and stores them. Whoever gets the delivery later acknowledges a duplicate.

4. Requests. An operator can request a retry; see `receiver.core.repair.results`. A worker takes a lease on the request,
   so that no other runs the same failing function. If it dies, another takes the request later. That an event is stored
   only once does not depend on this lease, but on the inbox table.

To make a delivery *due* is to end its backoff, so that Orbit sends it now. Two kinds are not failures that a fix would
end: those with the cause RETRYING (the task has itself asked for a later retry), and those that were given up.
"""

from __future__ import annotations

import asyncio
import random
import time
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from orbit.sdk import ErrorCode, HTTPError, OrbitError
from orbit.sdk.usercode.exceptions import class_name, line_of
from receiver.core.consume.reporting import ExceptionFields, report_stored
from receiver.core.inbox.attempts import RETRYING
from receiver.core.inbox.decision import Acknowledge
from receiver.core.inbox.entry import Entry as QueueEntry
from receiver.core.inbox.outcome import EventRefused, HandlerFailed, Outcome, Undecided
from receiver.core.quarantine.refusal import RefusedEvent, UnparsedEvent
from receiver.core.quarantine.retry import RETRY_TIMEOUT_S, retry_in_queue
from receiver.core.quarantine.rows import CALL_S
from receiver.core.records.access import RowReader
from receiver.core.records.old_requests import adopt_all
from receiver.core.records.quarantine import MAX_EVENTS
from receiver.core.repair import reports
from receiver.core.repair.discards import discard_events
from receiver.core.repair.redelivery import make_due
from receiver.core.repair.results import finish_discards
from receiver.core.restore.deliveries import discarded_in_orbit, fetch_events

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from contextlib import AbstractAsyncContextManager
    from typing import Never

    from orbit.sdk import OrbitClient
    from receiver.core.inbox.decision import FinalDecision
    from receiver.core.inbox.queue import InboxQueue
    from receiver.core.observe.tally import Tally
    from receiver.core.quarantine.rows import Quarantine, QuarantineEntry
    from receiver.core.setup.admission import Admission

PROBE_INTERVAL_S: Final = 15.0
"""The wait between rounds of probing. It is also the deadline of an early try, which has no lease to give it one."""
TAKE_OVER_INTERVAL_S: Final = 1.0
EMBEDDED_TAKE_OVER_INTERVAL_S: Final = 10.0
"""Longer, because with an embedded Orbit, the application's database server also answers all of Orbit's queries."""
PROBE_PAUSE_FACTOR: Final = 12
"""A probe holds up the results of all processes. So the next round also waits so many times as long as it has taken."""
MAX_CAUSES_PER_ROUND: Final = 16
"""Each round tries at most this many causes. If there are more, it chooses at random."""
TAKE_OVER_BATCH_SIZE: Final = 64
"""This many events are taken over together, which limits the memory that they need."""
REQUEST_POLL_INTERVAL_S: Final = 3.0
REQUEST_LEASE_S: Final = int(2 * RETRY_TIMEOUT_S)

_log: Final = get_logger("receiver.consume.early_retry")  # users' filters know this name


class EarlyRetry:
    """Retries one receiver's failed events before their next attempt is due.

    The tries use the receiver's own queue, so its limit on concurrency holds.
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
        retrying: Callable[[Iterable[str | None]], AbstractAsyncContextManager[None]],
    ) -> None:
        """`retrying` is that of `receiver.core.restore.replayed`."""
        self._retrying = retrying
        self._quarantine = quarantine
        self._client = client
        self._subscription_id = subscription_id
        self._queue = queue
        self._tally = tally
        self._admission = admission
        self._has_adopted = False
        self._exception_fields = ExceptionFields()
        self._may_discard = True
        self._probes_s = 0.0
        self._requests_for_others: set[str] = set()
        """The requests whose function this process lacks, so that it reads their events only once."""

    async def start(self) -> None:
        """Make all failed events due, because a restart may bring a fix. Safe to cancel.

        An error of Orbit is ignored, because `run` notices a fix too.
        """
        with suppress(OrbitError):
            failures = await self._client.list_failures(self._subscription_id)
            causes = [group.cause for group in failures.causes if group.waiting]
            if RETRYING not in causes:
                await self._make_due(None)  # all causes in one call
                return
            for cause in causes:  # a task's own countdown has nothing to do with a fix
                if cause != RETRYING:
                    await self._make_due(cause)

    async def run(self, *, embedded: bool, is_held_back: Callable[[], bool]) -> Never:
        """Probe causes and take over events until cancelled, but not while deliveries are held back. Safe to cancel."""
        async with asyncio.TaskGroup() as group:
            if self._queue.has_handler:
                every_s = EMBEDDED_TAKE_OVER_INTERVAL_S if embedded else TAKE_OVER_INTERVAL_S
                group.create_task(self._keep_taking_over(every_s, is_held_back), name="receiver-take-over")
            await self._keep_probing_causes(is_held_back)
        raise AssertionError("both loops only end with an exception")

    @watched("requested retries")
    async def follow_requests(self, draining: asyncio.Event, is_held_back: Callable[[], bool]) -> Never:
        """Carry out requested retries one by one, until cancelled. Safe to cancel.

        No further retry is started once `draining` is set. While deliveries are held back, the requests wait too.
        """
        while True:
            await asyncio.sleep(REQUEST_POLL_INTERVAL_S)
            if not self._queue.health.outage:
                # After an error, the request stays in the quarantine for a later round. Nothing is logged here,
                # because other parts of the process report an outage or a restore.
                with suppress(DatabaseError, OrbitError):
                    await self._adopt_once()
                    await self._process_requests(draining, is_held_back)

    async def _adopt_once(self) -> None:
        if not self._has_adopted:
            await adopt_all(RowReader(self._quarantine.lane, self._quarantine.scope, CALL_S), self._admission.check)
            self._has_adopted = True

    @watched("take-over")
    async def _keep_taking_over(self, every_s: float, is_held_back: Callable[[], bool]) -> Never:
        """Poll the quarantine for events whose task type another receiver did not know, and try each one once."""
        seen: set[str] = set()  # the open entries that need no further try by this loop
        while True:
            await asyncio.sleep(every_s)
            if is_held_back():
                continue
            with suppress(OrbitError, DatabaseError):  # the probing loop reports Orbit's permanent errors
                open_ids = set() if self._queue.health.outage else await self._quarantine.open_delivery_ids()
                undecided = await self._take_over(open_ids - seen)
                seen = open_ids - undecided

    async def _take_over(self, delivery_ids: set[str]) -> set[str]:
        """Store those of these quarantined events that were refused for a type that this process knows.

        Return the ids of the deliveries that could not be decided now, and should be tried again.
        """
        if not delivery_ids:
            return set()
        await self._adopt_once()
        # The quarantine keeps about MAX_EVENTS events, but can exceed that a little, so the limit leaves room.
        delivery_by_event = {
            entry.event_id: entry.delivery_id
            for entry in await self._quarantine.list_open(2 * MAX_EVENTS)
            if entry.delivery_id in delivery_ids and entry.event_id and entry.is_unknown_type
        }
        if not delivery_by_event:
            return set()
        if await self._is_paused():
            return set(delivery_by_event.values())
        discarded = await discarded_in_orbit(self._client, self._subscription_id, delivery_by_event.values())
        event_ids = [event_id for event_id, delivery_id in delivery_by_event.items() if delivery_id not in discarded]
        undecided = set()
        for start in range(0, len(event_ids), TAKE_OVER_BATCH_SIZE):
            events = fetch_events(self._client, self._subscription_id, event_ids[start : start + TAKE_OVER_BATCH_SIZE])
            known = [event async for event in events if self._queue.knows_task_type(event)]
            async with self._retrying(event.event_id for event in known):
                decisions = await self._try_to_store(known)
            for event_id, decision in decisions.items():
                # A stored event and a refused one are both decided. Only a failure of the database is tried again.
                if not isinstance(decision, Acknowledge) and not isinstance(decision.error, EventRefused):
                    undecided.add(delivery_by_event[event_id])
        return undecided

    @watched("early retries")
    async def _keep_probing_causes(self, is_held_back: Callable[[], bool]) -> Never:
        """Periodically try one failed event of each cause, and bring Orbit's discards and ours into line.

        This also erases the exceptions of events that are stored by now.
        """
        has_failures = True
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            with idle():
                await asyncio.sleep(PROBE_PAUSE_FACTOR * min(self._probes_s, PROBE_INTERVAL_S))
            self._probes_s = 0.0
            if is_held_back():
                continue
            with suppress(DatabaseError):  # a delivery's transaction knows nothing of the quarantine
                await self._quarantine.erase_failures(with_discarded=False)
            try:
                # Only ask Orbit if there may be failures: the last round found some, or the quarantine, which all
                # processes write to, has open entries.
                open_ids = await self._quarantine.open_delivery_ids()
                may_have_failures = has_failures or bool(open_ids)
                has_failures = may_have_failures and await self._probe_causes()
                # If a delivery was discarded in Orbit, mark its entry in the quarantine as discarded too, because not
                # every reader of the quarantine asks Orbit.
                if open_ids:
                    await discard_events(
                        self._quarantine, *await discarded_in_orbit(self._client, self._subscription_id, open_ids)
                    )
            except (OrbitError, DatabaseError) as error:
                if isinstance(error, OrbitError) and not error.temporary:  # other log lines report an outage
                    _log.warning("failed events not tried early", reason=str(error))

    async def _probe_causes(self) -> bool:
        """Try one event of each cause, each in its own transaction. Return whether failed deliveries were waiting."""
        # Orbit returns one group for each cause, with the id of one of its events.
        all_groups = (await self._client.list_failures(self._subscription_id)).causes
        if any(group.discarded for group in all_groups):
            await self._finish_discards()
        groups = [group for group in all_groups if group.waiting and not group.discarded and group.cause != RETRYING]
        if not groups or self._queue.health.outage:
            return bool(groups)
        if await self._is_paused():
            return True
        cause_by_event = {
            group.event_id: group.cause for group in random.sample(groups, min(MAX_CAUSES_PER_ROUND, len(groups)))
        }
        events = [event async for event in fetch_events(self._client, self._subscription_id, list(cause_by_event))]
        started_at = time.monotonic()
        decisions = await self._try_to_store(events, largest_batch=1)
        self._probes_s = time.monotonic() - started_at
        for event_id, decision in decisions.items():
            if isinstance(decision, Acknowledge):
                await self._make_due(cause_by_event[event_id])
        return True

    async def _finish_discards(self) -> None:
        try:
            if self._may_discard:
                await finish_discards(self._client, self._subscription_id, self._quarantine)
        except HTTPError as error:
            if error.code != ErrorCode.PERMISSION_DENIED:
                raise
            self._may_discard = False  # `status` tells an operator how to finish them

    async def _try_to_store(
        self, events: list[Event], largest_batch: int = TAKE_OVER_BATCH_SIZE
    ) -> dict[str, FinalDecision]:
        """Store events without their deliveries. Return the decisions by the events' ids."""
        started_at, deadline = time.monotonic(), lease_clock.now() + PROBE_INTERVAL_S
        entries = [
            QueueEntry(event=event, deadline=deadline, low_priority=True, largest_batch=largest_batch)
            for event in events
        ]
        decision_by_event: dict[str, FinalDecision] = {}
        async with aclosing(self._queue.put(entries)) as decisions:
            async for decision, decided in decisions:
                if isinstance(decision, Acknowledge):
                    report_stored(self._tally, decision, decided, started_at)
                elif isinstance(decision.error, HandlerFailed) and not decision.error.unknown_type:
                    # These events have failed before, so this only keeps an existing report of the failure current.
                    self._tally.record_handler_failure(decision.error.cause, new=False)
                decision_by_event |= {entry.event.event_id: decision for entry in decided}
        return decision_by_event

    async def _is_paused(self) -> bool:
        """Whether the subscription is paused. Nothing may be stored then, so each kind of retry checks this first."""
        return not (await self._client.get_subscription(self._subscription_id)).enabled

    async def _make_due(self, cause: str | None) -> None:
        if count := await make_due(self._client, self._subscription_id, cause):
            _log.info("failed events are due", count=count, cause=cause)

    async def _process_requests(self, draining: asyncio.Event, is_held_back: Callable[[], bool]) -> None:
        """Run each requested retry for which this process has the function, and can get the lease."""
        for_others = set()
        async for delivery_id in self._quarantine.requested_retries():
            if draining.is_set() or is_held_back():
                return
            if delivery_id in self._requests_for_others:
                for_others.add(delivery_id)
            elif await self._is_paused():
                return
            elif (row := await self._quarantine.read(delivery_id)) is not None:
                entry, text = row
                event = _parse_event(text)
                if not self._has_function(entry, event):
                    for_others.add(delivery_id)
                elif await self._quarantine.take_request(delivery_id, REQUEST_LEASE_S, self._admission.check):
                    async with self._retrying([entry.event_id]):
                        await self._run_requested_retry(entry, event)
        self._requests_for_others = for_others

    def _has_function(self, entry: QuarantineEntry, event: Event | UnparsedEvent) -> bool:
        """Whether this process has the handler that the event needs. A text that cannot be parsed needs none."""
        if entry.reason is Outcome.HANDLER_FAILED and not self._queue.has_handler:
            return False
        return isinstance(event, UnparsedEvent) or self._queue.knows_task_type(event)

    async def _run_requested_retry(self, entry: QuarantineEntry, event: Event | UnparsedEvent) -> None:
        """Try to store one event whose request this process has leased.

        If the event is stored or refused, that ends the request. If the database is unavailable or does not confirm the
        COMMIT, the request stays, and any process can take it when the lease is over.
        """
        started_at = time.monotonic()
        try:
            # An event as old as those that pruning has removed is normally refused, but an operator has asked for this
            # one.
            with self._admission.requested(entry.event_id):
                applied = await retry_in_queue(self._queue, self._quarantine, entry.delivery_id)
        except EventRefused as error:
            await self._record_refusal(entry, event, error.outcome, error)
        except Undecided as error:
            if error.outcome is Outcome.INVALID:  # the database will always refuse these values
                await self._record_refusal(entry, event, error.outcome, error.failure)
            else:
                _log.warning(
                    "requested retry postponed", **_log_fields(entry), reason=str(error), delay_s=REQUEST_LEASE_S
                )
        except DatabaseError:
            raise
        except Exception as error:  # noqa: BLE001 - see below
            # If this were raised, it would end the process, and then each other process that takes the request. Only
            # its class and line are recorded, because its text can contain secrets.
            unexpected = Exception(f"unexpected {class_name(error)} at {line_of(error)}")
            await self._record_refusal(entry, event, Outcome.UNAVAILABLE, unexpected)
        else:
            if applied is not None:  # None means that the quarantine's entry is gone
                _log.info("requested retry stored", **_log_fields(entry), outcome=str(applied.outcome))
                if isinstance(event, Event):
                    report_stored(self._tally, Acknowledge(applied), [QueueEntry(event=event, deadline=0)], started_at)
                    await self._report_stored(entry, event)
                await self._quarantine.end_request(entry.delivery_id)

    async def _record_refusal(
        self, entry: QuarantineEntry, event: Event | UnparsedEvent, outcome: Outcome, error: Exception
    ) -> None:
        """Write the new reason for the refusal into the quarantine's entry, which also ends the request.

        A discarded event stays discarded, and its failure is not reported to Celery a second time.
        """
        refused = RefusedEvent.from_error(entry.delivery_id, event, outcome, error)
        _log.error(
            "requested retry failed", **_log_fields(entry), reason=refused.detail, **self._exception_fields(error)
        )
        await self._quarantine.keep_again(entry, refused)

    async def _report_stored(self, entry: QuarantineEntry, event: Event) -> None:
        try:
            stored = {entry.delivery_id: event.event_id}
            if await reports.report_stored(self._client, self._subscription_id, self._quarantine, stored):
                _log.warning("Orbit not told of a stored event", **_log_fields(entry), reason=reports.NOT_COVERED)
        except OrbitError as error:
            if error.temporary:
                raise  # the request stays, and its next try finds the event stored
            _log.warning("Orbit not told of a stored event", **_log_fields(entry), reason=str(error))


def _parse_event(text: str) -> Event | UnparsedEvent:
    try:
        return Event.parse(text.encode())
    except (InvalidJSON, InvalidValue):
        return UnparsedEvent(text)


def _log_fields(entry: QuarantineEntry) -> dict[str, str | None]:
    return {"delivery_id": entry.delivery_id, "event_id": entry.event_id, "key": entry.key, "handler": entry.handler}
