"""Read this receiver's backlog from Orbit: the deliveries that wait, those that have failed, and those that expired.

A delivery's *cause* is the text with which a receiver has reported its last failure. The cause RETRYING is no failure:
the task has asked for a later retry itself. So such deliveries do not count as failing or as behind.

A discarded event's delivery is normally discarded in Orbit too, but stays in the backlog if that has failed, as it does
while a receiver is trying the event.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import UNSET

from orbit.mysql.errors import DatabaseError
from orbit.protocol.http.unattended import UNATTENDED_S, DeliveryTrace, is_unattended
from orbit.protocol.json.values import parse_time
from orbit.sdk import DeliveryState
from receiver.core.inbox.attempts import RETRYING
from receiver.core.quarantine.refusal import DISCARDED
from receiver.core.restore.deliveries import PAGE_SIZE, list_deliveries_in_state
from receiver.core.setup.binding import none_if_unsupported

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit.protocol.http.tasks import DeliveryPage
    from orbit.sdk import DeliveryRecord, OrbitClient
    from receiver.core.quarantine.rows import Quarantine

REPORTED_ATTEMPTS: Final = 3
"""An event that was sent this many times and is still not acknowledged is reported. Fewer attempts can be bad luck."""

QUARANTINE_TIMEOUT_S: Final = 1.0
_WAITING_STATES: Final = (DeliveryState.PENDING, DeliveryState.LEASED)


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
    failing: Counter[str | None]
    """The number of failed deliveries by cause. Those that expired without a cause are under None."""
    given_up: Counter[str | None]
    """The EXPIRED deliveries among `failing`."""
    uncounted: str | None = None
    """Why there can be more failed deliveries than `failing` has, or None if it is complete."""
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
    def waiting(self) -> int:
        """The number of deliveries that will still be sent, or are being stored."""
        return sum(self.deliveries[state] for state in _WAITING_STATES)


async def read_backlog(client: OrbitClient, subscription_id: str, quarantine: Quarantine) -> Backlog:
    """Read the subscription's backlog from Orbit. Raises OrbitError. Safe to cancel.

    Events that the quarantine has as discarded get the cause DISCARDED, if the database answers in time.
    """
    subscription = await client.get_subscription(subscription_id)
    if subscription.closed:
        return Backlog(
            enabled=False,
            window=subscription.window,
            deliveries=dict.fromkeys((*_WAITING_STATES, DeliveryState.EXPIRED), 0),
            behind_s=0.0,
            overdue_s=0.0,
            again=[],
            failing=Counter(),
            given_up=Counter(),
            is_closed=True,
        )
    first_pages = {
        state: await client.list_deliveries(subscription_id, state=state, limit=PAGE_SIZE) for state in _WAITING_STATES
    }
    waiting = [delivery for page in first_pages.values() for delivery in page.deliveries]
    expired = await list_deliveries_in_state(client, subscription_id, DeliveryState.EXPIRED)
    # A node that is too old for this request gives None.
    failures = await none_if_unsupported(client.list_failures(subscription_id))
    # An older node does not tell its time. Our own clock then serves for the ages, but raises no urgent alarm.
    orbit_now = parse_time(failures.now, "now") if failures and failures.now else None
    now = orbit_now or datetime.now(UTC)
    discarded: set[str] = set()
    with suppress(DatabaseError, TimeoutError):  # an unavailable database must not hide what Orbit says
        # `epoch` counts how often a delivery was leased. Only those that were sent at least once are looked up.
        async with asyncio.timeout(QUARANTINE_TIMEOUT_S):
            discarded = await quarantine.discarded_among(
                [delivery.event_id for delivery in (*waiting, *expired) if delivery.epoch]
            )

    given_up = Counter(delivery_cause(delivery, discarded) for delivery in expired)
    failed_groups = [group for group in failures.causes if group.cause != RETRYING] if failures else []
    # `group.waiting` leaves out the EXPIRED deliveries, so none is counted twice.
    failing = given_up + Counter({group.cause: group.waiting for group in failed_groups})
    # Orbit only learns of a discard in the quarantine at the next attempt, and until then counts the delivery under its
    # old cause. Move it to DISCARDED here.
    for delivery in waiting:
        if delivery.event_id in discarded:
            failing.subtract([delivery.cause] if delivery.cause and delivery.cause != RETRYING else [])
            failing[DISCARDED] += 1

    enabled_at = parse_time(subscription.updated_at, "updated_at")
    without_cause = [delivery for delivery in waiting if not delivery_cause(delivery, discarded)]
    is_unattended_in_orbit = failures is not None and failures.unattended is True
    uncounted = None
    if not failures:
        uncounted = "Orbit's node is too old to count failing results"
    elif failures.capped:
        uncounted = "Orbit has stopped counting"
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
        failing=+failing,  # without the causes whose count has dropped to zero
        given_up=given_up,
        uncounted=uncounted,
        capped=tuple(state for state, page in first_pages.items() if page.next is not UNSET),
        is_unattended=orbit_now is not None
        and is_unattended(map(_trace_of, (*waiting, *expired)), enabled_at, orbit_now)
        and (is_unattended_in_orbit or not _may_hide_lease(first_pages[DeliveryState.LEASED])),
        is_sent_in_vain=orbit_now is not None
        and (orbit_now - enabled_at).total_seconds() >= UNATTENDED_S
        and any(is_sent_in_vain(delivery, orbit_now) for delivery in without_cause),
    )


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


def delivery_cause(delivery: DeliveryRecord, discarded: Collection[str]) -> str | None:
    """Return why a delivery is not acknowledged. `discarded` are events that the quarantine has as discarded."""
    return DISCARDED if delivery.event_id in discarded else delivery.cause or None


def _overdue_s(delivery: DeliveryRecord, now: datetime) -> float:
    """Return for how many seconds a delivery has waited for a receiver.

    The delay after a failure is intended, so a failed delivery only counts from when it is PENDING again.
    """
    if delivery.cause is UNSET:
        return _age_s(delivery.created_at, now)
    return _age_s(delivery.updated_at, now) if delivery.state is DeliveryState.PENDING else 0.0


def _age_s(timestamp: str, now: datetime) -> float:
    return max(0.0, (now - parse_time(timestamp, "created_at")).total_seconds())
