"""The SQL for reading acknowledged deliveries in the order of their numbers. It needs no index of its own."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Final

from orbit.mysql.statement import Statement
from orbit.server.records.tables import deliveries, subscriptions

_OF: Final = f"FROM {deliveries} FORCE INDEX (ix_deliveries_claim) WHERE subscription_id = %s"
_ACKED: Final = f"{_OF} AND in_window = 0 AND state = 'ACKED'"
_OPEN: Final = ((0, "PENDING"), (1, "PENDING"), (1, "LEASED"), (1, "EXPIRED"))

END: Final = Statement(
    "SELECT COUNT(*), MAX(delivery_no) FROM"
    f" (SELECT delivery_no {_ACKED} AND delivery_no > %s ORDER BY delivery_no LIMIT %s) AS page",
    ("subscription_id", "after", "page"),
)

OPEN: Final = Statement(
    " UNION ALL ".join(
        f"(SELECT delivery_no {_OF} AND in_window = {in_window} AND state = '{state}' AND delivery_no <= %s"
        " ORDER BY delivery_no LIMIT %s)"
        for in_window, state in _OPEN
    ),
    ("subscription_id", "end", "most") * len(_OPEN),
)
"""One statement, so that a delivery that changes its state meanwhile is in exactly one part."""

GLANCE: Final = Statement(
    "SELECT namespace_id, application_id, queue_id, UTC_TIMESTAMP(6),"
    f" (SELECT created_at {_ACKED} AND delivery_no <= %s ORDER BY delivery_no DESC LIMIT 1),"
    f" EXISTS (SELECT 1 {_ACKED} AND delivery_no > %s) OR EXISTS ({OPEN.text})"
    f" FROM {subscriptions} WHERE subscription_id = %s",
    ("subscription_id", "end", "subscription_id", "end", *OPEN.names, "subscription_id"),
)
"""The owner, the time, that of the last acknowledged delivery up to `end`, and whether a later one is acknowledged
or an earlier one open.

It is the only statement for a receiver at rest.
"""

BETWEEN: Final = Statement(
    f"SELECT JSON_ARRAYAGG(event_id), MAX(IF(created_at < %s, delivery_no, NULL)) {_ACKED}"
    " AND delivery_no > %s AND delivery_no <= %s",
    ("before", "subscription_id", "after", "end"),
)
"""The events, and the last number from before a time. One value costs the driver far less than a row for each event."""

AMONG: Final = Statement(f"SELECT event_id {_ACKED} AND delivery_no IN (%s)", ("subscription_id", "numbers"))
