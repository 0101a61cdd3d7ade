"""Convert a lease, which uses the database's clock, into a deadline on the local clock."""

from __future__ import annotations

from datetime import datetime


def local_deadline(called_at: float, lease_until: datetime, server_time: datetime, margin_s: float) -> float:
    """Return the local time after which the lease must be considered lost.

    `called_at` is the local time just before the request for the lease was sent, so that waiting and network time count
    against the lease. It must be from a clock that is never set and never stops. A pushed delivery has no request, so
    its caller passes the time of receipt. The deadline can then be too late, and is only good enough to decide whether
    to start some work. Only the difference of the server's times is used, so a wrong wall clock has no effect. If the
    result is in the past, the lease is already over.
    """
    return called_at + (lease_until - server_time).total_seconds() - margin_s
