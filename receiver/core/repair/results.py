"""Retry or discard results that the receiver could not store, for the dashboard and for `receiver quarantine`.

Such a result has a delivery in Orbit and an entry in the quarantine, which these functions keep in agreement.

Two cases are special:

- If the body of an `exactly_once` task asks for a retry, Orbit delivers its result again after a delay. Such a delivery
  has not failed, but is *counting down*.
- A stored entry can be filed under its event's id, if a replay has refused an event that had no delivery.

Nothing here runs a result handler, so any process can call it. All functions raise OrbitError and DatabaseError, and
are safe to cancel.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.protocol.errors import ErrorCode
from orbit.runtime.logs import get_logger
from orbit.sdk import DeliveryState, OrbitClient
from receiver.core.inbox.attempts import RETRYING
from receiver.core.inbox.cause import read_cause
from receiver.core.inbox.outcome import Outcome
from receiver.core.quarantine.refusal import QUARANTINED_OUTCOMES, RefusedEvent
from receiver.core.records.quarantine import QuarantineState
from receiver.core.repair import RepairRefused
from receiver.core.repair.discards import discard_events
from receiver.core.repair.redelivery import change_each
from receiver.core.repair.reports import ONLY_DISCARDED_HERE, report_discarded
from receiver.core.restore.deliveries import fetch_events, find_deliveries, list_tried_deliveries
from receiver.core.restore.loss import LossCheck
from receiver.core.setup.binding import require_bound_database

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit.mysql.lane import Lane
    from orbit.sdk import DeliveryRecord
    from receiver.core.quarantine.rows import Quarantine
    from receiver.core.settings import ConsumeSettings

_log: Final = get_logger("receiver.repair.results")


async def refuse_before_replay(lane: Lane, settings: ConsumeSettings) -> None:
    """Raise RepairRefused if the handler must first get results that a restore has lost, as before a delivery.

    The fence does not show a finished restore of a backup that is newer than the last start. A result that overtook the
    lost ones would find other rows, and could submit a task that one of them has already submitted under another key.
    """
    if settings.handler is None:
        return
    async with OrbitClient(settings.url, settings.credentials) as client:
        if await LossCheck(client, lane, settings.scope, settings.subscription_id).awaits_replay():
            raise RepairRefused(
                "earlier results are lost, as after a restore, and your handler must get them first. Run"
                " `receiver replay --missing`, or give them up with `receiver dismiss --missing`"
            )


async def retry_results(
    client: OrbitClient, subscription_id: str, quarantine: Quarantine, delivery_ids: Sequence[str]
) -> set[str]:
    """Have a worker try each of these results once more, also a discarded one. Safe to repeat.

    Return the deliveries whose results will be tried, or are stored. One that is only counting down is left alone.

    Who makes the try depends on the delivery:

    - EXPIRED: Orbit is asked for one more attempt. A second call leaves the delivery alone while that is PENDING.
    - Any other that is not stored: a retry is requested in its quarantine entry, and a receiver tries the copy there.
      Orbit can only hurry all deliveries with the same cause, a due one can wait behind thousands, and a discarded or
      acknowledged one is never sent again.

    A result whose entry is DISCARDED always gets that request, because a receiver does not store its event otherwise.
    """
    deliveries = await find_deliveries(client, subscription_id, delivery_ids)
    states = await quarantine.read_states(delivery_ids)
    discarded = _entry_ids_in(QuarantineState.DISCARDED, states)
    # A result that a closing has only missed belongs to the gap, which a replay fetches.
    tried = [delivery for delivery in deliveries if delivery.cause or not delivery.missed]
    failed = [delivery for delivery in tried if _has_failed(delivery) and delivery.delivery_id not in discarded]
    counting_down = {delivery.delivery_id for delivery in deliveries if _is_counting_down(delivery)} - discarded

    expired = {delivery.delivery_id: delivery for delivery in failed if delivery.state is DeliveryState.EXPIRED}
    # Before any try can fail, so that its exception is kept although the quarantine is full.
    await add_missing_rows(client, subscription_id, quarantine, failed)
    await quarantine.note_retry(expired.keys())
    not_granted = await change_each(lambda delivery_id: _grant_one_more(client, expired[delivery_id]), list(expired))
    pending = await quarantine.find_unstored(list(_delivery_ids_in(DeliveryState.PENDING, failed)))
    due = (expired.keys() - not_granted) | {entry.delivery_id for entry in pending if entry.is_retry_awaited}

    states = await quarantine.read_states(delivery_ids)
    # Discarding an entry withdraws its request, but an entry that is already discarded can get one. If a delivery is
    # discarded in Orbit, a running receiver soon discards its open entry too. So do that now, before the request.
    open_entries = _entry_ids_in(QuarantineState.OPEN, states)
    await discard_events(quarantine, *(_delivery_ids_in(DeliveryState.DISCARDED, failed) & open_entries))
    acknowledged_without_entry = _delivery_ids_in(DeliveryState.ACKED, deliveries) - states.keys()
    stored = _entry_ids_in(QuarantineState.STORED, states) | acknowledged_without_entry
    requested = states.keys() - stored - due - counting_down
    await quarantine.request_retry(requested)
    return stored | due | requested


async def discard_results(
    client: OrbitClient, subscription_id: str, quarantine: Quarantine, delivery_ids: Sequence[str]
) -> set[str]:
    """Discard these results, and return the deliveries of those that will not be stored. Safe to repeat.

    Orbit refuses to discard a delivery that a receiver is trying at this moment, and this function does not wait for
    that. The discard in the quarantine still keeps the result from being stored later. Orbit then lists the delivery
    as an unfinished discard, until `finish_discards` or this function is called for it.

    Raises BindingRefused for another database than the receiver's, which cannot know whether a result is stored.
    """
    await require_bound_database(client, subscription_id, quarantine.lane, quarantine.scope)
    deliveries = await find_deliveries(client, subscription_id, delivery_ids)
    tried = [delivery for delivery in deliveries if _has_failed(delivery) or _is_counting_down(delivery)]
    await add_missing_rows(client, subscription_id, quarantine, tried)
    await discard_events(quarantine, *delivery_ids)
    not_discarded_in_orbit = {delivery.delivery_id for delivery in tried} - _delivery_ids_in(
        DeliveryState.DISCARDED, tried
    )
    leased = await discard_in_orbit(client, quarantine, sorted(not_discarded_in_orbit))
    if not await report_discarded(client, subscription_id, quarantine, delivery_ids):
        _log.warning("Orbit not told of a discard", reason=ONLY_DISCARDED_HERE)
    states = await quarantine.read_states(delivery_ids)
    # An invalid event could not be copied into the quarantine, so it only counts as discarded if Orbit has done that.
    invalid = {delivery.delivery_id for delivery in tried} - states.keys()
    return _entry_ids_in(QuarantineState.DISCARDED, states) | invalid.difference(leased)


async def finish_discards(client: OrbitClient, subscription_id: str, quarantine: Quarantine) -> None:
    """Discard in Orbit what a receiver was trying when it was discarded. This needs the permission events:manage."""
    tried = await list_tried_deliveries(client, subscription_id)
    states = await quarantine.read_states([delivery.delivery_id for delivery in tried if delivery.discarded])
    await discard_in_orbit(client, quarantine, sorted(_entry_ids_in(QuarantineState.DISCARDED, states)))


async def add_missing_rows(
    client: OrbitClient, subscription_id: str, quarantine: Quarantine, deliveries: Collection[DeliveryRecord]
) -> None:
    """Copy the events of failed deliveries into the quarantine, if it lacks them because it was full or was restored.

    A discard needs the row too. In Orbit alone, it applies to only one subscription, and is lost if Orbit is restored.
    """
    known = await quarantine.read_states([delivery.delivery_id for delivery in deliveries])
    lacking = {delivery.event_id: delivery for delivery in deliveries if delivery.delivery_id not in known}
    async for event in fetch_events(client, subscription_id, list(lacking)):  # an invalid one cannot be stored anyway
        cause = lacking[event.event_id].cause or "Orbit has no cause"
        # An outcome that would not have put the event into the quarantine counts as a database outage.
        reason = next(
            (outcome for outcome in QUARANTINED_OUTCOMES if outcome == read_cause(cause).outcome), Outcome.UNAVAILABLE
        )
        refused = RefusedEvent.from_error(lacking[event.event_id].delivery_id, event, reason, Exception(cause))
        await quarantine.keep(refused, even_if_full=True)


async def discard_in_orbit(client: OrbitClient, quarantine: Quarantine, delivery_ids: Sequence[str]) -> list[str]:
    """Discard in Orbit what the quarantine has already discarded. Return the deliveries that are still leased."""
    # A discard does not undo storing, so Orbit must go on expecting such a result.
    already_stored = _entry_ids_in(QuarantineState.STORED, await quarantine.read_states(delivery_ids))
    unstored = [delivery_id for delivery_id in delivery_ids if delivery_id not in already_stored]
    # NOT_FOUND is no error, because an entry that a replay has made may have no delivery in Orbit.
    not_discarded = await change_each(client.discard_delivery, unstored, ignore=ErrorCode.NOT_FOUND)
    stored = _entry_ids_in(QuarantineState.STORED, await quarantine.read_states(not_discarded))
    # Orbit refuses to discard a leased delivery. If its event is stored by now, the receiver will acknowledge it, so
    # nothing is left to discard, and it is not returned.
    return sorted(set(not_discarded) - stored)


async def _grant_one_more(client: OrbitClient, delivery: DeliveryRecord) -> None:
    """Give an expired delivery one more attempt.

    The request's idempotency key contains `attempt_budget`, the number of attempts that the delivery was allowed so
    far. So two callers that have seen the same expiry use the same key, and together they add only one.
    """
    await client.grant(f"retry:{delivery.delivery_id}:{delivery.attempt_budget}", delivery.delivery_id, 1)


def _is_counting_down(delivery: DeliveryRecord) -> bool:
    return delivery.cause == RETRYING and delivery.state in {DeliveryState.PENDING, DeliveryState.LEASED}


def _has_failed(delivery: DeliveryRecord) -> bool:
    """Whether a delivery was sent and not acknowledged. Its `epoch` counts how often it was sent."""
    if delivery.state in {DeliveryState.EXPIRED, DeliveryState.DISCARDED}:
        return True
    return bool(delivery.epoch) and delivery.state is not DeliveryState.ACKED and not _is_counting_down(delivery)


def _delivery_ids_in(state: DeliveryState, deliveries: Collection[DeliveryRecord]) -> set[str]:
    """A delivery that a closing has discarded is left out, because no operator has decided about it."""
    return {delivery.delivery_id for delivery in deliveries if delivery.state is state and not delivery.missed}


def _entry_ids_in(state: QuarantineState, states: dict[str, QuarantineState]) -> set[str]:
    return {delivery_id for delivery_id, entry_state in states.items() if entry_state is state}
