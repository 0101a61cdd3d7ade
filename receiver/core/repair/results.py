"""Retry or discard results that the receiver could not store, for the dashboard and for `receiver quarantine`.

Such a result has a delivery in Orbit and an entry in the quarantine, which these functions keep in agreement.

Two cases are special:

- If the body of an `exactly_once` task asks for a retry, Orbit delivers its result again after a delay. Such a delivery
  has not failed, but is *counting down*.
- A replay can read events that are older than the subscription. These have no delivery, so if one cannot be stored, its
  entry is filed under the event's id.

Nothing here runs a result handler, so any process can call it. All functions raise OrbitError and DatabaseError, and
are safe to cancel.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.replay import READ_MAX
from orbit.sdk import DeliveryState, HTTPError, new_operation_key
from orbit.sdk.http.transport import CONNECTIONS
from receiver.core.inbox.attempts import RETRYING
from receiver.core.inbox.cause import read_cause
from receiver.core.inbox.outcome import Outcome
from receiver.core.quarantine.refusal import QUARANTINED_OUTCOMES, RefusedEvent
from receiver.core.records.quarantine import QuarantineState
from receiver.core.repair.discards import discard_events
from receiver.core.restore.deliveries import MAX_IDS_PER_REQUEST, fetch_events

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from orbit.sdk import DeliveryRecord, OrbitClient
    from receiver.core.quarantine.rows import Quarantine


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
    failed = [delivery for delivery in deliveries if _has_failed(delivery) and delivery.delivery_id not in discarded]
    counting_down = {delivery.delivery_id for delivery in deliveries if _is_counting_down(delivery)} - discarded

    expired = {delivery.delivery_id: delivery for delivery in failed if delivery.state is DeliveryState.EXPIRED}
    # Before any try can fail, so that its exception is kept although the quarantine is full.
    await add_missing_rows(client, subscription_id, quarantine, failed)
    await quarantine.note_retry(expired.keys())
    not_granted = await _change_each(lambda delivery_id: _grant_one_more(client, expired[delivery_id]), list(expired))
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
    with the cause `discarded`, until this function is called for it again. For a Celery task with `exactly_once`, a
    worker does that by itself.
    """
    deliveries = await find_deliveries(client, subscription_id, delivery_ids)
    tried = [delivery for delivery in deliveries if _has_failed(delivery) or _is_counting_down(delivery)]
    await add_missing_rows(client, subscription_id, quarantine, tried)
    await discard_events(quarantine, *delivery_ids)
    not_discarded_in_orbit = {delivery.delivery_id for delivery in tried} - _delivery_ids_in(
        DeliveryState.DISCARDED, tried
    )
    leased = await discard_in_orbit(client, quarantine, sorted(not_discarded_in_orbit))
    states = await quarantine.read_states(delivery_ids)
    # An invalid event could not be copied into the quarantine, so it only counts as discarded if Orbit has done that.
    invalid = {delivery.delivery_id for delivery in tried} - states.keys()
    return _entry_ids_in(QuarantineState.DISCARDED, states) | invalid.difference(leased)


async def find_deliveries(
    client: OrbitClient, subscription_id: str, delivery_ids: Sequence[str]
) -> list[DeliveryRecord]:
    list_deliveries = partial(client.list_deliveries, subscription_id, limit=MAX_IDS_PER_REQUEST)
    pages = [
        await list_deliveries(ids=delivery_ids[start : start + MAX_IDS_PER_REQUEST])
        for start in range(0, len(delivery_ids), MAX_IDS_PER_REQUEST)
    ]
    return [delivery for page in pages for delivery in page.deliveries]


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
    # NOT_FOUND is no error, because an entry that a replay has made may have no delivery in Orbit.
    not_discarded = await _change_each(client.discard_delivery, delivery_ids, ignore=ErrorCode.NOT_FOUND)
    stored = _entry_ids_in(QuarantineState.STORED, await quarantine.read_states(not_discarded))
    # Orbit refuses to discard a leased delivery. If its event is stored by now, the receiver will acknowledge it, so
    # nothing is left to discard, and it is not returned.
    return sorted(set(not_discarded) - stored)


async def redeliver(
    client: OrbitClient, subscription_id: str, deliveries: Collection[DeliveryRecord], attempts: int
) -> tuple[int, int]:
    """Have Orbit send failed deliveries again.

    Return how many were waiting, and how many had expired. Orbit retries waiting deliveries by cause, so all others
    with the same cause become due too.
    """
    expired = [delivery.delivery_id for delivery in deliveries if delivery.state is DeliveryState.EXPIRED]
    causes = {
        delivery.cause for delivery in deliveries if delivery.cause and delivery.state is not DeliveryState.EXPIRED
    }
    # The waiting ones come first, because a receiver's credential is enough for them. Granting attempts can need more.
    waiting = sum([await client.retry_failed(subscription_id, cause=cause) for cause in causes])
    return waiting, await grant_attempts(client, expired, attempts)


async def grant_attempts(client: OrbitClient, delivery_ids: Sequence[str], attempts: int) -> int:
    """Give deliveries more attempts. Return their number, without those that are acknowledged or discarded."""
    not_granted = await _change_each(
        lambda delivery_id: client.grant(new_operation_key(), delivery_id, attempts), delivery_ids
    )
    return len(delivery_ids) - len(not_granted)


async def note_replayed(client: OrbitClient, subscription_id: str, stored: Sequence[str]) -> None:
    """Tell Orbit that these events from before the subscription are now stored.

    They have no delivery. Orbit records them as acknowledged, so that it is noticed if a restore loses them.
    """
    for start in range(0, len(stored), READ_MAX):
        await client.note_replayed(subscription_id, stored[start : start + READ_MAX])


async def _grant_one_more(client: OrbitClient, delivery: DeliveryRecord) -> None:
    """Give an expired delivery one more attempt.

    The request's idempotency key contains `attempt_budget`, the number of attempts that the delivery was allowed so
    far. So two callers that have seen the same expiry use the same key, and together they add only one.
    """
    await client.grant(f"retry:{delivery.delivery_id}:{delivery.attempt_budget}", delivery.delivery_id, 1)


async def _change_each(
    change: Callable[[str], Awaitable[object]], delivery_ids: Sequence[str], *, ignore: ErrorCode | None = None
) -> list[str]:
    """Call `change` for each delivery, and return the ids that Orbit refuses because of their state."""
    in_wrong_state = []

    async def change_one(delivery_id: str) -> None:
        try:
            await change(delivery_id)
        except HTTPError as error:
            if error.code == ErrorCode.STATE_CONFLICT:
                in_wrong_state.append(delivery_id)
            elif ignore is None or error.code != ignore:
                raise

    # The client has CONNECTIONS connections. Further calls would wait for one, and time out if Orbit is slow.
    for start in range(0, len(delivery_ids), CONNECTIONS):
        await asyncio.gather(*map(change_one, delivery_ids[start : start + CONNECTIONS]))
    return in_wrong_state


def _is_counting_down(delivery: DeliveryRecord) -> bool:
    return delivery.cause == RETRYING and delivery.state in {DeliveryState.PENDING, DeliveryState.LEASED}


def _has_failed(delivery: DeliveryRecord) -> bool:
    """Whether a delivery was sent and not acknowledged. Its `epoch` counts how often it was sent."""
    if delivery.state in {DeliveryState.EXPIRED, DeliveryState.DISCARDED}:
        return True
    return bool(delivery.epoch) and delivery.state is not DeliveryState.ACKED and not _is_counting_down(delivery)


def _delivery_ids_in(state: DeliveryState, deliveries: Collection[DeliveryRecord]) -> set[str]:
    return {delivery.delivery_id for delivery in deliveries if delivery.state is state}


def _entry_ids_in(state: QuarantineState, states: dict[str, QuarantineState]) -> set[str]:
    return {delivery_id for delivery_id, entry_state in states.items() if entry_state is state}
