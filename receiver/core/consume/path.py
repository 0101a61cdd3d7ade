"""The path of an event: from Orbit, through the queue, into the store, and back as an acknowledgement."""

from __future__ import annotations

import asyncio
import math
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.sdk import EventConsumer, OrbitClient
from orbit.sdk.events.handling import SetHandler
from receiver.core.consume.database import Database
from receiver.core.consume.deliveries import DeliveryHandler
from receiver.core.consume.standby import Standby
from receiver.core.handler.router import has_batches
from receiver.core.inbox.capacity import MAX_CAPACITY
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.store import Store
from receiver.core.observe.tally import Tally
from receiver.core.quarantine.keeper import QuarantineWriter
from receiver.core.quarantine.rows import Quarantine

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from orbit.mysql.transaction import BoundStatement, Transaction
    from orbit.protocol.events.event import Event
    from receiver.core.handler.transaction import OnResult
    from receiver.core.settings import ConsumeSettings

MAX_IN_FLIGHT_UNBATCHED: Final = 256
"""The limit instead of MAX_CAPACITY if the handler is called once for each event. That is slower, so the rest of the
subscription's window is left to other receivers."""
MAX_IN_FLIGHT_BYTES: Final = 4 * 1024 * 1024
"""The most bytes of events that a receiver holds: enough for 16 results of the largest size. With one emoji, an
event takes eight times its size in memory, because Python then uses four bytes for each character of its two texts."""


class EventPath(NamedTuple):
    """The parts of the path. No delivery is taken until `consumer` runs."""

    consumer: EventConsumer
    queue: InboxQueue
    store: Store
    quarantine: Quarantine
    quarantine_writer: QuarantineWriter
    tally: Tally
    standby: Standby


class _InOrder:
    """The admission of deliveries and retries. Unlike a replay, they must not commit ahead of lost results."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self.judge = database.admission.judge

    def begin(self, transaction: Transaction, events: Sequence[Event]) -> list[BoundStatement]:
        self._database.fence.require(transaction, in_order=True)
        return self._database.admission.queries_for(transaction, events)


@asynccontextmanager
async def open_event_path(
    settings: ConsumeSettings,
    client: OrbitClient,
    database: Database,
    *,
    draining: asyncio.Event,
) -> AsyncIterator[EventPath]:
    """Let an EventConsumer feed a Store. What the store refuses goes to the quarantine."""
    store = Store(database.lanes, **database.admission.for_store | {"admit": _InOrder(database)})
    quarantine = Quarantine(database.lanes, **settings.scope)
    quarantine_writer = QuarantineWriter(Quarantine(database.quarantine_lane, **settings.scope))
    queue = InboxQueue(
        store,
        settings.transactions,
        spare_transactions=settings.spare_transactions,
        batch_size=settings.batch_size,
        budget_s=settings.call_timeout_s,
        draining=draining,
        find_discarded=None if settings.inbox_only else quarantine.discarded_among,
        in_order=settings.in_order,
    )
    tally = Tally()
    standby = Standby(tally, store.has_stored_within, queue)
    delivery_handler = DeliveryHandler(
        queue,
        tally,
        (lambda *_: None) if settings.inbox_only else quarantine_writer.keep,
        name=settings.consumer_name,
        subscription_id=settings.subscription_id,
        is_renewed=settings.has_functions,
    )
    consumer = EventConsumer(
        client,
        settings.subscription_id,
        SetHandler(
            delivery_handler,
            MAX_CAPACITY,
            MAX_IN_FLIGHT_BYTES,
            lambda: min(queue.capacity(), standby.capacity),
            on_renewed=delivery_handler.renew,
            in_order=settings.in_order,
            on_rewound=queue.rewound,
            watch_capacity=queue.watch_capacity,
        ),
        concurrency=_max_in_flight(settings.handler),
        prefetch=0,
        # Without calls, a transaction is much shorter than a lease, and the queue keeps all tries within it.
        renew_s=math.inf if settings.has_functions else 0,
        on_invalid=delivery_handler.invalid,
    )
    async with queue, quarantine_writer.running():
        yield EventPath(consumer, queue, store, quarantine, quarantine_writer, tally, standby)


def _max_in_flight(handler: OnResult | None) -> int:
    return MAX_CAPACITY if handler is None or has_batches(handler) else MAX_IN_FLIGHT_UNBATCHED
