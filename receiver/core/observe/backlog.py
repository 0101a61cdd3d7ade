"""Read this receiver's backlog from Orbit: the deliveries that wait, those that have failed, and those that expired.

A delivery's *cause* is the text with which a receiver has reported its last failure. The cause RETRYING is no failure:
the task has asked for a later retry itself. So such deliveries do not count as failing or as behind.

A discarded event's delivery is normally discarded in Orbit too, but stays in the backlog if that has failed, as it does
while a receiver is trying the event.
"""

from __future__ import annotations

import asyncio
from datetime import datetime
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import UNSET

from orbit.mysql.errors import DatabaseError
from orbit.protocol.http.unattended import UNATTENDED_S, DeliveryTrace, is_unattended
from orbit.protocol.json.values import parse_time
from orbit.sdk import DeliveryState
from receiver.core.inbox.attempts import RETRYING
from receiver.core.observe.failed import WAITING_STATES, FailedCounts
from receiver.core.records.quarantine import MAX_EVENTS
from receiver.core.restore.deliveries import (
    PAGE_SIZE,
    find_deliveries,
    find_deliveries_of_events,
    list_deliveries_in_state,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.protocol.http.tasks import DeliveryPage
    from orbit.sdk import DeliveryRecord, OrbitClient
    from receiver.core.quarantine.rows import Quarantine, QuarantineEntry

REPORTED_ATTEMPTS: Final = 3
"""An event that was sent this many times and is still not acknowledged is reported. Fewer attempts can be bad luck."""

QUARANTINE_TIMEOUT_S: Final = 1.0


class Backlog(NamedTuple):
    """The unacknowledged deliveries of one subscription."""

    enabled: bool
    """False while the subscription is paused, and once it is closed."""
    window: int
    """How many deliveries may be unacknowledged at a time."""
    deliveries: dict[DeliveryState, int]
    """The number of deliveries in each state."""
    behind_s: float
    """The age of the oldest PENDING or LEASED delivery."""
    overdue_s: float
    """The longest time that a delivery has waited for a receiver."""
    again: list[str]
    """The ids of the events that were sent at least REPORTED_ATTEMPTS times, although no receiver has reported a
    failure.
    """
    failed: FailedCounts
    capped: tuple[DeliveryState, ...] = ()
    """The states that have more deliveries than were counted."""
    is_unattended: bool = False
    """Whether deliveries wait, and none shows a receiver. Acknowledged ones are not read, so ask the inbox too."""
    is_sent_in_vain: bool = False
    """Whether a delivery keeps coming back without a cause. Others may be stored meanwhile, so ask the inbox too."""
    is_closed: bool = False
    """Whether the subscription is closed. Nothing waits then, even before Orbit has discarded it all."""

    @property
    def stopped(self) -> bool:
        """Whether Orbit sends nothing more, because expired deliveries fill the whole window."""
        return not self.is_closed and self.deliveries[DeliveryState.EXPIRED] >= self.window

    @property
    def is_sending(self) -> bool:
        """False if it is known that no receiver gets what is due."""
        return self.enabled and not (self.stopped or self.is_unattended)

    @property
    def causes_being_retried(self) -> set[str | None]:
        """The causes whose results are all due, as after a deploy."""
        failed = self.failed
        return {cause for cause, count in failed.by_cause.items() if self.is_sending and failed.due[cause] >= count}

    @property
    def waiting(self) -> int:
        """The number of deliveries that will still be sent, or are being stored."""
        return sum(self.deliveries[state] for state in WAITING_STATES)


async def read_backlog(client: OrbitClient, subscription_id: str, quarantine: Quarantine | None) -> Backlog:
    """Read the subscription's backlog from Orbit. Raises OrbitError. Safe to cancel.

    The quarantine adds to the count of failed results, if there is one and the database answers in time.
    """
    subscription = await client.get_subscription(subscription_id)
    if subscription.closed:
        failed = FailedCounts()
        await _add_quarantine(client, subscription_id, quarantine, failed, unfinished=[], is_closed=True)
        return Backlog(
            enabled=False,
            window=subscription.window,
            deliveries=dict.fromkeys((*WAITING_STATES, DeliveryState.EXPIRED), 0),
            behind_s=0.0,
            overdue_s=0.0,
            again=[],
            failed=failed,
            is_closed=True,
        )
    first_pages = {
        state: await client.list_deliveries(subscription_id, state=state, limit=PAGE_SIZE) for state in WAITING_STATES
    }
    waiting = [delivery for page in first_pages.values() for delivery in page.deliveries]
    expired = await list_deliveries_in_state(client, subscription_id, DeliveryState.EXPIRED)
    failures = await client.list_failures(subscription_id)
    now = parse_time(failures.now, "now")
    failed = FailedCounts.in_orbit(failures.causes, expired)
    if failures.capped:
        failed.uncounted = "Orbit has stopped counting"
    discarded = await _add_quarantine(client, subscription_id, quarantine, failed, unfinished=[*waiting, *expired])

    enabled_at = parse_time(subscription.updated_at, "updated_at")
    without_cause = [delivery for delivery in waiting if not (delivery.cause or delivery.event_id in discarded)]
    return Backlog(
        enabled=subscription.enabled,
        window=subscription.window,
        deliveries={state: len(page.deliveries) for state, page in first_pages.items()}
        | {DeliveryState.EXPIRED: len(expired)},
        behind_s=max(
            (_age_s(delivery.created_at, now) for delivery in waiting if delivery.cause != RETRYING), default=0.0
        ),
        overdue_s=max((_overdue_s(delivery, now) for delivery in waiting), default=0.0),
        again=[delivery.event_id for delivery in without_cause if delivery.attempts >= REPORTED_ATTEMPTS],
        failed=failed,
        capped=tuple(state for state, page in first_pages.items() if page.next is not UNSET),
        is_unattended=is_unattended(map(_trace_of, (*waiting, *expired)), enabled_at, now)
        and (failures.unattended or not _may_hide_lease(first_pages[DeliveryState.LEASED])),
        is_sent_in_vain=(now - enabled_at).total_seconds() >= UNATTENDED_S
        and any(is_sent_in_vain(delivery, now) for delivery in without_cause),
    )


async def _add_quarantine(
    client: OrbitClient,
    subscription_id: str,
    quarantine: Quarantine | None,
    failed: FailedCounts,
    *,
    unfinished: Sequence[DeliveryRecord],
    is_closed: bool = False,
) -> set[str]:
    """Add what the quarantine knows to `failed`. Return the events of `unfinished` that it has as discarded."""
    if quarantine is None:
        return set()
    try:
        async with asyncio.timeout(QUARANTINE_TIMEOUT_S):
            # `epoch` counts how often a delivery was leased. Only one that was sent can have been refused.
            discarded = await quarantine.discarded_among(
                [delivery.event_id for delivery in unfinished if delivery.epoch]
            )
            entries = await quarantine.list_open(2 * MAX_EVENTS)
        deliveries = await _find_deliveries(client, subscription_id, entries)
        # These were refused by a replay, or have been stored since the entries were read.
        acknowledged = {delivery.event_id for delivery in deliveries if delivery.state is DeliveryState.ACKED}
        doubtful = {entry.delivery_id for entry in entries if entry.event_id in acknowledged}
        async with asyncio.timeout(QUARANTINE_TIMEOUT_S):
            stored = doubtful - {entry.delivery_id for entry in await quarantine.find_unstored(list(doubtful))}
    except (DatabaseError, TimeoutError):  # an unavailable database must not hide what Orbit says
        failed.uncounted = failed.uncounted or "The quarantine could not be read"
        return set()
    if is_closed:  # none of the others will be sent, even if Orbit has not marked it as missed yet
        deliveries = [delivery for delivery in deliveries if delivery.discarded]
    failed.note_discards(delivery for delivery in unfinished if delivery.event_id in discarded)
    failed.note_entries([entry for entry in entries if entry.delivery_id not in stored], deliveries)
    return discarded


async def _find_deliveries(
    client: OrbitClient, subscription_id: str, entries: Sequence[QuarantineEntry]
) -> list[DeliveryRecord]:
    """A stored entry can be filed under its event's id, or under the delivery of an earlier subscription."""
    deliveries = await find_deliveries(client, subscription_id, [entry.delivery_id for entry in entries])
    found = {delivery.delivery_id for delivery in deliveries}
    others = {entry.event_id for entry in entries if entry.event_id and entry.delivery_id not in found}
    return deliveries + await find_deliveries_of_events(client, subscription_id, others)


def is_sent_in_vain(delivery: DeliveryRecord, now: datetime) -> bool:
    """Whether a waiting delivery without a cause has waited for UNATTENDED_S, although receivers have had it.

    Its age alone does not tell: after a downtime, an old delivery is only being sent for the first time.
    """
    lost_attempts = delivery.attempts - (delivery.state is DeliveryState.LEASED)
    # A receiver that cannot even begin a transaction gives a delivery back, which uses no attempt. So does a drain, or
    # a wait for a lock, but if that is short, it happens only once or twice.
    times_given_back = int(delivery.epoch or 0) - delivery.attempts
    has_come_back = lost_attempts > 0 or times_given_back >= REPORTED_ATTEMPTS
    return has_come_back and _age_s(delivery.created_at, now) >= UNATTENDED_S


def _may_hide_lease(page: DeliveryPage) -> bool:
    """Whether a receiver may hold a delivery beyond this page, behind those that wait after a failure."""
    return page.next is not UNSET and any(delivery.cause for delivery in page.deliveries)


def _trace_of(delivery: DeliveryRecord) -> DeliveryTrace:
    return DeliveryTrace(
        state=delivery.state,
        attempts=delivery.attempts,
        epoch=int(delivery.epoch or 0),
        has_cause=bool(delivery.cause),
        updated_at=parse_time(delivery.updated_at, "updated_at"),
        lease_until=parse_time(delivery.lease_until, "lease_until") if delivery.lease_until else None,
    )


def _overdue_s(delivery: DeliveryRecord, now: datetime) -> float:
    """Return for how many seconds a delivery has waited for a receiver.

    The delay after a failure is intended, so a failed delivery only counts from when it is PENDING again.
    """
    if delivery.cause is UNSET:
        return _age_s(delivery.created_at, now)
    return _age_s(delivery.updated_at, now) if delivery.state is DeliveryState.PENDING else 0.0


def _age_s(timestamp: str, now: datetime) -> float:
    return max(0.0, (now - parse_time(timestamp, "created_at")).total_seconds())
