"""Try the events of the quarantine again for which a person has pressed "Retry"; see `receiver.repair.results`.

A worker takes a request for a time, so that no other runs the same failing function. If it dies, another takes the
request later. That an event is stored only once does not depend on this, but on the inbox.
"""

from __future__ import annotations

import asyncio
import dataclasses
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.runtime.logs import get_logger
from orbit.sdk import DeliveryState, OrbitError
from orbit.sdk.usercode.exceptions import class_name, details, line_of
from receiver.inbox.outcome import EventRefused, HandlerFailed, Outcome, Undecided
from receiver.quarantine.refusal import GIVEN_UP, Refusal
from receiver.quarantine.retry import WITHIN_S, retry_in
from receiver.repair import results

if TYPE_CHECKING:
    from typing import Never

    from orbit.sdk import OrbitClient
    from receiver.inbox.queue import InboxQueue
    from receiver.quarantine.rows import Entry, Quarantine
    from receiver.setup.admission import Admission

EVERY_S: Final = 3.0
LEASE_S: Final = int(2 * WITHIN_S)

_log: Final = get_logger(__name__)


class RequestedRetries:
    """Carries out the requests one by one. They use the receiver's own queue, so its limit on concurrency holds."""

    def __init__(
        self, client: OrbitClient, subscription_id: str, queue: InboxQueue, quarantine: Quarantine, admission: Admission
    ) -> None:
        self._client = client
        self._subscription_id = subscription_id
        self._queue = queue
        self._quarantine = quarantine
        self._admission = admission
        self._for_others: set[str] = set()
        """The requests whose function this process lacks, so that it reads their events only once."""

    async def run(self, draining: asyncio.Event) -> Never:
        """Look for requests until cancelled. Safe to cancel."""
        while True:
            await asyncio.sleep(EVERY_S)
            if not self._queue.health.outage:
                # The request stays, and other lines report an outage, a restore or a missing table.
                with suppress(DatabaseError, OrbitError):
                    await self._round(draining)

    async def _round(self, draining: asyncio.Event) -> None:
        for_others = set()
        async for delivery_id in self._quarantine.requests():
            if draining.is_set():
                return
            if delivery_id in self._for_others:
                for_others.add(delivery_id)
            elif not (await self._client.get_subscription(self._subscription_id)).enabled:
                return  # who pauses a subscription expects that nothing is stored
            elif (found := await self._quarantine.read(delivery_id)) is not None:
                entry, event = found[0], _parsed(found[1])
                if not self._has_function(entry, event):
                    for_others.add(delivery_id)
                elif await self._quarantine.take_request(delivery_id, LEASE_S, self._admission.check):
                    await self._carry_out(entry, event)
        self._for_others = for_others

    def _has_function(self, entry: Entry, event: Event | str) -> bool:
        if entry.reason is Outcome.HANDLER_FAILED and not self._queue.has_handler:
            return False
        return isinstance(event, str) or self._queue.knows(event)

    async def _carry_out(self, entry: Entry, event: Event | str) -> None:
        try:
            with self._admission.requested(entry.event_id):
                applied = await retry_in(self._queue, self._quarantine, entry.delivery_id)
        except EventRefused as error:
            await self._refuse(entry, event, error.outcome, error)
        except Undecided as error:
            if error.outcome is Outcome.INVALID:
                await self._refuse(entry, event, error.outcome, error.failure)
            else:
                _log.warning("requested retry postponed", **_about(entry), reason=str(error), delay_s=LEASE_S)
        except DatabaseError:
            raise
        except Exception as error:  # noqa: BLE001 - it would end every worker in turn; its text can contain secrets
            unexpected = Exception(f"unexpected {class_name(error)} at {line_of(error)}")
            await self._refuse(entry, event, Outcome.UNAVAILABLE, unexpected)
        else:
            if applied is not None:
                _log.info("requested retry stored", **_about(entry), outcome=str(applied.outcome))
                await self._tell_orbit(entry)
                await self._quarantine.end_request(entry.delivery_id)

    async def _refuse(self, entry: Entry, event: Event | str, outcome: Outcome, error: Exception) -> None:
        """Record the new cause, which ends the request. A discarded event stays so, and is not announced again."""
        refused = Refusal.of(entry.delivery_id, event, outcome, error)
        if entry.has_given_up:
            refused = dataclasses.replace(refused, detail=f"{refused.detail}: {GIVEN_UP}")
        raised = error.error if isinstance(error, HandlerFailed) else None
        _log.error(
            "requested retry failed", **_about(entry), reason=refused.detail, **details(raised) if raised else {}
        )
        await self._quarantine.keep(refused, even_if_full=True)

    async def _tell_orbit(self, entry: Entry) -> None:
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
            _log.warning("Orbit not told of a stored event", **_about(entry), reason=str(error))


def _parsed(text: str) -> Event | str:
    """Return the event, or its text if it is not valid."""
    try:
        return Event.parse(text.encode())
    except (InvalidJSON, InvalidValue):
        return text


def _about(entry: Entry) -> dict[str, str | None]:
    return {"delivery_id": entry.delivery_id, "event_id": entry.event_id, "key": entry.key, "handler": entry.handler}
