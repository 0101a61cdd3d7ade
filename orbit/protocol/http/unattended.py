"""Decide from a subscription's deliveries whether any consumer takes them. No I/O.

Orbit does not record who is connected. But a consumer that works leaves traces: it holds a lease, or has just
acknowledged or released a delivery. Orbit's page and `receiver status` both judge by these.
"""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.http.tasks import DeliveryState
from orbit.protocol.limits import Limits

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime

UNATTENDED_S: Final = 45.0
"""This is longer than a lease, for which a restart after a kill must wait, and leaves time to tell within a minute."""

_LEASE: Final = timedelta(seconds=Limits().delivery_lease_s)


class DeliveryTrace(NamedTuple):
    """The columns of a delivery that show when a consumer last had it."""

    state: DeliveryState
    attempts: int
    epoch: int
    has_cause: bool
    updated_at: datetime
    lease_until: datetime | None


def is_unattended(deliveries: Iterable[DeliveryTrace], enabled_at: datetime, now: datetime) -> bool:
    """Whether a delivery has waited for UNATTENDED_S, and none shows a consumer in that time.

    The subscription must be enabled, and its window not be full of expired deliveries.
    """
    limit = now - timedelta(seconds=UNATTENDED_S)
    has_waited = False
    for delivery in deliveries:
        handled_at, waits_since = _read_trace(delivery, now)
        if handled_at is not None and handled_at > limit:
            return False
        has_waited |= waits_since is not None and waits_since <= limit
    return has_waited and enabled_at <= limit


def _read_trace(delivery: DeliveryTrace, now: datetime) -> tuple[datetime | None, datetime | None]:
    """Return when a consumer last handled the delivery, and since when it waits for one."""
    updated_at, lease_until = delivery.updated_at, delivery.lease_until
    if delivery.state is DeliveryState.PENDING:
        if not delivery.epoch or delivery.has_cause:  # it is new, or its backoff is over
            return None, updated_at
        # A delivery that is given back uses no attempt. Otherwise, its lease has run out.
        handled_at = updated_at if delivery.attempts < delivery.epoch else updated_at - _LEASE
        return handled_at, handled_at
    if delivery.state is not DeliveryState.LEASED or lease_until is None:
        return updated_at, None
    if lease_until > now:  # a consumer may have it, unless the end is too far away for anything but a backoff
        return (updated_at if lease_until > now + 2 * _LEASE else now), None
    # No node has ended the lease, as when an embedded Orbit was killed with its receiver.
    return (updated_at, lease_until) if delivery.has_cause else (lease_until - _LEASE, lease_until - _LEASE)
