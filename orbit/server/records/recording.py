"""The SQL that changes and renumbers deliveries without a lease; see `decide.recording`."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.statement import Statement
from orbit.server.records.columns import refresh_derived
from orbit.server.records.ledger import DELIVERY_COLUMNS
from orbit.server.records.tables import deliveries

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction

OF_EVENTS: Final = Statement(
    f"SELECT event_id, delivery_no FROM {deliveries} FORCE INDEX (uq_deliveries_event)"
    " WHERE subscription_id = %s AND event_id IN (%s)",
    ("subscription_id", "event_ids"),
)
ACKNOWLEDGE: Final = Statement(
    f"UPDATE {deliveries} SET state = 'ACKED', cause = COALESCE(%s, cause),"
    " discard_reported = COALESCE(%s, discard_reported), acked_at = UTC_TIMESTAMP(6),"
    f" updated_at = UTC_TIMESTAMP(6){refresh_derived(deliveries)} WHERE delivery_no IN (%s)",
    ("cause", "discard_reported", "delivery_nos"),
)
_READ: Final = Statement(
    f"SELECT {', '.join(DELIVERY_COLUMNS)} FROM {deliveries} WHERE delivery_no IN (%s) ORDER BY delivery_no",
    ("delivery_nos",),
)
_DELETE: Final = Statement(f"DELETE FROM {deliveries} WHERE delivery_no IN (%s)", ("delivery_nos",))


async def take_out(tx: Transaction, numbers: Sequence[int]) -> list[dict[str, Any]]:
    """Delete locked deliveries, and return their rows for `INSERT_RECORDED`. MySQL only gives a number to a new row.

    None of them stays DISCARDED.
    """
    if not numbers:
        return []
    chosen = {"delivery_nos": list(numbers)}
    rows = await tx.fetch(_READ, chosen)
    await tx.execute(_DELETE, chosen)
    return [dict(zip(DELIVERY_COLUMNS, row, strict=True)) | {"missed_at": None, "discarded_at": None} for row in rows]
