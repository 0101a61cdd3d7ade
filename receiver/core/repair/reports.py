"""Keep Orbit's deliveries true when a result is stored or given up without one being sent.

They are the one record of what the database should hold, so a restore loses unnoticed what Orbit takes for discarded.

A stored result can be reported at any time. A discard is only reported when an operator makes it, because one in a
restored database can be older than its retry.

The functions raise OrbitError and DatabaseError, and are safe to cancel and to repeat.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from orbit.sdk import DeliveryState, ErrorCode, HTTPError, OrbitError
from receiver.core.quarantine.rows import CALL_S, Quarantine
from receiver.core.records.quarantine import QuarantineState
from receiver.core.restore.deliveries import delivery_pages, find_deliveries, record_events
from receiver.core.restore.exemptions import read_exemptions
from receiver.core.restore.fence import Fence
from receiver.core.setup.binding import BindingRefused, check_binding, identify_database
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence
    from typing import Never

    from orbit.mysql.pool import LanePool
    from orbit.sdk import DeliveryRecord, OrbitClient
    from receiver.core.settings import ConsumeSettings

NOT_COVERED: Final = (
    "Orbit no longer has the task, so restoring an earlier backup would lose the result unnoticed; make a new backup"
)
ONLY_DISCARDED_HERE: Final = (
    "Orbit still expects a result that a replay has refused, because the credential lacks events:manage, or the"
    " subscription is another receiver's. After restoring an earlier backup, discard it again"
)

_log: Final = get_logger("receiver.repair.reports")


async def report_stored(
    client: OrbitClient, subscription_id: str, quarantine: Quarantine, event_of_entry: Mapping[str, str]
) -> set[str]:
    """Have the events of these entries acknowledged. Return the entries that the loss check will not cover."""
    were_discarded = await quarantine.ever_discarded(event_of_entry.values())
    recorded: set[str] = set()
    # `after_discard` tells the loss check that a discard in a backup is outdated; see `find_retried`.
    for event_ids, after_discard in ((set(event_of_entry.values()) - were_discarded, False), (were_discarded, True)):
        recorded.update(
            await record_events(
                client, subscription_id, sorted(event_ids), DeliveryState.ACKED, after_discard=after_discard
            )
        )
    return {delivery_id for delivery_id, event_id in event_of_entry.items() if event_id not in recorded}


async def report_discarded(
    client: OrbitClient, subscription_id: str, quarantine: Quarantine, delivery_ids: Sequence[str]
) -> bool:
    """Tell Orbit what it cannot learn from discarding these deliveries. Return False if it cannot be told.

    An event that a replay has refused is acknowledged there, or has another id than its entry. And an event that was
    stored before the operator's discard is to be acknowledged instead.
    """
    states = await quarantine.read_states(delivery_ids)
    if stored_ids := [delivery_id for delivery_id, state in states.items() if state is QuarantineState.STORED]:
        await report_stored(client, subscription_id, quarantine, await quarantine.read_event_ids(stored_ids))
    deliveries = await find_deliveries(client, subscription_id, delivery_ids)
    settled = {delivery.delivery_id for delivery in deliveries if delivery.state is not DeliveryState.ACKED}
    entries = await quarantine.find_unstored([entry_id for entry_id in delivery_ids if entry_id not in settled])
    event_ids = {entry.event_id for entry in entries if entry.event_id and entry.state is QuarantineState.DISCARDED}
    if not event_ids:
        return True
    # Only the subscription's own database, outside of a restore, can say that an acknowledged event is not stored.
    lane, scope = quarantine.lane, quarantine.scope
    subscription = await client.get_subscription(subscription_id)
    database = await lane.read(lambda tx: identify_database(tx, scope), budget_s=CALL_S)
    if (bound := subscription.binding) and not (bound.name == scope["consumer_name"] and database.matches(bound)):
        return False
    fence = await Fence.joined(lane, scope)
    names = await read_names(lane, scope, subscription)
    unstored = event_ids - (await read_exemptions(lane, scope, names.others, event_ids)).stored
    await lane.read(fence.check, budget_s=CALL_S)
    try:
        await record_events(client, subscription_id, sorted(unstored), DeliveryState.DISCARDED)
    except HTTPError as error:
        if error.code != ErrorCode.PERMISSION_DENIED:
            raise
        return False
    return True


@watched("stored discards")
async def keep_reporting_stored(
    client: OrbitClient, lanes: LanePool, settings: ConsumeSettings, earlier_names: Sequence[str], *, every_s: float
) -> Never:
    """Report the stored results that Orbit takes for discarded, until cancelled.

    A retry leaves one behind if it dies or cannot reach Orbit. So does a restore of Orbit. The
    first pass reads all discarded deliveries at once, and later ones read a page every `every_s` seconds.
    """
    pause_s = 0.0
    while True:
        with suppress(OrbitError, DatabaseError):  # the next pass repeats this, and other loops report an outage
            async for page in delivery_pages(client, settings.subscription_id, DeliveryState.DISCARDED):
                if page:
                    await _report_stored_among(client, lanes, settings, earlier_names, page)
                    with idle():
                        await asyncio.sleep(pause_s)
            pause_s = every_s
        with idle():
            await asyncio.sleep(every_s)


async def _report_stored_among(
    client: OrbitClient,
    lanes: LanePool,
    settings: ConsumeSettings,
    earlier_names: Sequence[str],
    discarded: Collection[DeliveryRecord],
) -> None:
    event_ids = [delivery.event_id for delivery in discarded]
    if not (stored := (await read_exemptions(lanes, settings.scope, earlier_names, event_ids)).stored):
        return
    # After a conflict, the inbox has another event with the same id.
    delivery_ids = [delivery.delivery_id for delivery in discarded if delivery.event_id in stored]
    conflicts = await Quarantine(lanes, **settings.scope).find_unstored(delivery_ids)
    if not (stored := stored.difference(entry.event_id for entry in conflicts)):
        return
    try:
        await check_binding(client, lanes, settings)
    except BindingRefused:
        return  # the subscription has got another receiver since the start
    if await record_events(client, settings.subscription_id, sorted(stored), DeliveryState.ACKED, after_discard=True):
        _log.info("stored results reported", count=len(stored))
