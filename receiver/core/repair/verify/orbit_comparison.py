"""`receiver verify --platform`: compare the receiver's tables with Orbit, to find what either side has lost.

Each event that Orbit no longer delivers should be in the inbox. Each view should match Orbit's copy of its event. And
Orbit should have each task that the outbox has submitted.
"""

from __future__ import annotations

import hashlib
import re
from typing import TYPE_CHECKING, Final

from orbit.sdk import DeliveryState
from receiver.core.repair.verify.rules import Fault, Problem
from receiver.core.restore.deliveries import delivery_pages, fetch_events
from receiver.core.restore.lost_tasks import CannotReadTasks, find_lost_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.sdk import Event, OrbitClient
    from receiver.core.records.outbox.rows import Outbox
    from receiver.core.repair.verify.reading import TableReader
    from receiver.core.repair.verify.rules import Scope, View
    from receiver.core.restore.loss import LossCheck

_DETAILS: Final = {
    DeliveryState.ACKED: "the event was acknowledged, but the inbox does not have it; run: receiver replay --missing",
    DeliveryState.EXPIRED: "the delivery has no attempts left, and the inbox does not have the event",
}
"""Orbit still sends PENDING and LEASED deliveries by itself, and DISCARDED ones are not wanted."""

_EVENT_ID: Final = re.compile("[0-9a-f]{32}")
"""A damaged view can have any text as its event id, which a request to Orbit must not contain."""

_TASK_LOST_DETAIL: Final = (
    "Orbit has confirmed this task, but does not have it, as after a restore; run: receiver outbox resubmit"
)


async def compare_inbox(
    client: OrbitClient, subscription_id: str, reader: TableReader, scope: Scope, check: LossCheck
) -> AsyncIterator[list[Fault]]:
    """Find events that are not stored, then views that disagree with Orbit.

    A page of deliveries is read before the inbox, so an event that is stored meanwhile causes no fault. Raises
    OrbitError and NotCommitted.
    """
    if lost := await check.permanent_losses.find():
        detail = f"at least {len(lost)} acknowledged events, such as this one, are neither stored nor in Orbit any more"
        yield [Fault(Problem.NOT_COMPARED, f"{detail}; see: receiver status", event_id=lost[0])]
    async for deliveries in delivery_pages(client, subscription_id):
        settled = [delivery for delivery in deliveries if delivery.state in _DETAILS]
        stored = await reader.stored_event_ids(scope, [delivery.event_id for delivery in settled])
        exempt = await check.find_exempt([delivery.event_id for delivery in settled if delivery.event_id not in stored])
        faults = {
            delivery.event_id: Fault(
                Problem.NOT_STORED,
                _DETAILS[delivery.state],
                event_id=delivery.event_id,
                delivery_id=delivery.delivery_id,
            )
            for delivery in settled
            if delivery.event_id not in stored and delivery.event_id not in exempt
        }
        # A delivery names neither the task nor its idempotency key, so take those from the event, for the report.
        async for event in fetch_events(client, subscription_id, list(faults)):
            if fault := faults.get(event.event_id):
                faults[event.event_id] = fault._replace(task_id=event.task_id, key=event.key)
        yield list(faults.values())
    async for view_faults in _compare_views(client, subscription_id, reader, scope):
        yield view_faults


async def compare_outbox(
    client: OrbitClient, outbox: Outbox, removed_until: Callable[[], Awaitable[str | None]]
) -> AsyncIterator[list[Fault]]:
    """Yield a fault for each lost task, page by page. Raises OrbitError and NotCommitted. Safe to cancel."""
    try:
        async for page in find_lost_tasks(client, outbox, removed_until):
            yield [Fault(Problem.TASK_LOST, _TASK_LOST_DETAIL, entry.task_id, key=entry.key) for entry in page]
    except CannotReadTasks as error:
        yield [Fault(Problem.NOT_COMPARED, str(error))]


async def _compare_views(
    client: OrbitClient, subscription_id: str, reader: TableReader, scope: Scope
) -> AsyncIterator[list[Fault]]:
    # Orbit returns events by subscription. An earlier subscription may have filled the same tables, so an event that
    # ours does not have is looked up in the others.
    subscriptions = (await client.list_subscriptions()).subscriptions
    others = {subscription.subscription_id for subscription in subscriptions} - {subscription_id}
    async for views in reader.view_pages(scope, again=True):
        unknown = {view.last_event_id: view for view in views if _EVENT_ID.fullmatch(view.last_event_id)}
        faults = []
        for source in (subscription_id, *others):
            async for event in fetch_events(client, source, list(unknown)):
                if (view := unknown.pop(event.event_id, None)) and not _view_matches(view, event):
                    detail = "the view differs from Orbit's copy of its event"
                    faults.append(Fault(Problem.VIEW_DIFFERS, detail, view.task_id, event.event_id, key=event.key))
        if unknown:
            faults += await _find_views_ahead(
                client, subscription_id, reader, scope, unknown, any_task_id=views[0].task_id
            )
        yield faults


async def _find_views_ahead(
    client: OrbitClient,
    subscription_id: str,
    reader: TableReader,
    scope: Scope,
    views_by_event: dict[str, View],
    *,
    any_task_id: str,
) -> list[Fault]:
    """Check views whose last events Orbit does not have. Return a fault for each that retention does not explain.

    Such a view is *ahead* of Orbit: it has an event that Orbit has lost, as after a restore of Orbit's database.
    """
    keys_and_times = await reader.keys_and_times(scope, views_by_event)
    # Ask for `removed_until` only now, after the events, because retention goes on meanwhile. It comes with a page of
    # events that is not needed, so the filter by any one task keeps that short.
    removed_until = (await client.list_replay(subscription_id, task_id=any_task_id)).removed_until or ""
    # If the inbox has lost a view's event, and the view is gone now too, pruning has just deleted both.
    without_event = {view.task_id for event_id, view in views_by_event.items() if event_id not in keys_and_times}
    pruned_meanwhile = without_event - (await reader.views_of(scope, without_event)).keys()
    faults = []
    for event_id, view in views_by_event.items():
        if view.task_id in pruned_meanwhile:
            continue
        key, occurred_at = keys_and_times.get(event_id, (None, None))
        # Without their Z, these times sort correctly as text.
        if occurred_at is None or occurred_at.rstrip("Z") > removed_until.rstrip("Z"):
            detail = "Orbit does not have the event of this view; its database may have gone back"
            faults.append(Fault(Problem.VIEW_AHEAD, detail, view.task_id, event_id, key=key))
    return faults


def _view_matches(view: View, event: Event) -> bool:
    digest = None if event.result is None else hashlib.sha256(event.result.encode()).hexdigest()
    view_values = (view.task_id, view.task_version, view.state, view.result_sha256)
    return view_values == (event.task_id, event.task_version, event.state, digest)
