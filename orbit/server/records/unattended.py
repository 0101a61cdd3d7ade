"""Read the deliveries that show whether any consumer takes a subscription's events."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.statement import with_names
from orbit.protocol.http.tasks import DeliveryState
from orbit.protocol.http.unattended import DeliveryTrace, is_unattended
from orbit.server.decide.delivery import Phase
from orbit.server.records.tables import deliveries, subscriptions

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

_ROWS: Final = 20
"""Deliveries are sent in order, so a consumer's last traces are at the ends of each phase."""


def _end_of(index: str, condition: str, direction: str) -> str:
    return (
        f"(SELECT state, attempts, epoch, cause IS NOT NULL, updated_at, lease_until FROM {deliveries}"
        f" FORCE INDEX ({index}) WHERE subscription_id = $subscription_id AND {condition}"
        f" ORDER BY delivery_no {direction} LIMIT {_ROWS})"
    )


_SUBSCRIPTION: Final = with_names(
    f"SELECT window_size, updated_at, UTC_TIMESTAMP(6) FROM {subscriptions} WHERE subscription_id = $subscription_id"
)
_FIRST_DUE: Final = with_names(
    f"SELECT MIN(delivery_no) FROM {deliveries} FORCE INDEX (ix_deliveries_phase)"
    f" WHERE subscription_id = $subscription_id AND phase = {Phase.DUE}"
)
_ACKED: Final = "in_window = 0 AND state = 'ACKED'"
_TRACES: Final = with_names(
    " UNION ALL ".join(
        [
            *(_end_of("ix_deliveries_phase", f"phase = {phase}", "ASC") for phase in Phase),
            _end_of("ix_deliveries_phase", f"phase = {Phase.DELAYED}", "DESC"),
            _end_of("ix_deliveries_claim", _ACKED, "DESC"),
            # A consumer that works through old retries acknowledges those just before the first that is still due.
            _end_of("ix_deliveries_claim", f"{_ACKED} AND delivery_no < $first_due", "DESC"),
        ]
    )
)


async def read_unattended(tx: Transaction, subscription_id: str, expired: int) -> bool:
    """Whether no consumer takes the events of an enabled subscription, which has so many `expired` deliveries."""
    subscription = {"subscription_id": subscription_id}
    ((window, updated_at, now),) = await tx.fetch(_SUBSCRIPTION, subscription)
    if expired >= window:  # Orbit sends nothing
        return False
    ((first_due,),) = await tx.fetch(_FIRST_DUE, subscription)
    rows = await tx.fetch(_TRACES, {**subscription, "first_due": first_due or 0})
    return is_unattended((DeliveryTrace(DeliveryState(state), *rest) for state, *rest in rows), updated_at, now)
