"""The SQL for the gaps of subscriptions; see `decide.gap`."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from orbit.mysql.statement import Statement
from orbit.server.decide.gap import CLOSE, CONTINUE, END_GAP, REOPEN, Change
from orbit.server.records.tables import audit, deliveries, removed_deliveries, subscriptions

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit.mysql.transaction import Transaction

DISCARD_ACTION: Final = "deliveries.discard"
_AUDITED: Final = (
    f"(SELECT 1 FROM {audit} FORCE INDEX (ix_audit_object) WHERE object_id = {{}} AND action = '{{}}' LIMIT 1)"
)
IS_MISSED: Final = (
    f"(d.state = 'DISCARDED' AND {_AUDITED.format('d.delivery_id', DISCARD_ACTION)} IS NULL"
    f" AND {_AUDITED.format('d.subscription_id', CLOSE)} IS NOT NULL)"
)
"""Whether a closing has discarded the delivery `d`. Every release audits a person's discard."""

_CHANGES: Final = Statement(
    f"SELECT audit_no, action, at, details FROM {audit} FORCE INDEX (ix_audit_object) WHERE object_id = %s"
    f" AND action IN ('{CLOSE}', '{REOPEN}', '{CONTINUE}', '{END_GAP}') ORDER BY audit_no DESC LIMIT 1000",
    ("subscription_id",),
)
_MISSED_AMONG: Final = Statement(
    f"SELECT delivery_id FROM {deliveries} AS d FORCE INDEX (uq_deliveries_id)"
    f" WHERE delivery_id IN (%s) AND {IS_MISSED}",
    ("delivery_ids",),
)
OPEN_AGAIN: Final = Statement(
    f"UPDATE {subscriptions} SET enabled = 1, event_types = %s, window_size = %s, attempt_budget = %s,"
    " updated_at = UTC_TIMESTAMP(6) WHERE subscription_id = %s",
    ("event_types", "window_size", "attempt_budget", "subscription_id"),
)
COPY_REMOVED: Final = Statement(
    f"INSERT IGNORE INTO {removed_deliveries} (subscription_id, acked_at, event_id, occurred_at)"
    f" SELECT %s, acked_at, event_id, occurred_at FROM {removed_deliveries} WHERE subscription_id = %s",
    ("subscription_id", "closed_id"),
)
"""Retention keeps about a hundred such rows for each subscription."""


async def read_changes(tx: Transaction, subscription_id: str) -> list[Change]:
    rows = await tx.fetch(_CHANGES, {"subscription_id": subscription_id})
    return [Change(number, action, at, json.loads(details)) for number, action, at, details in rows]


async def find_missed(tx: Transaction, discarded_ids: Collection[str]) -> set[str]:
    """Return those of these discarded deliveries that a closing has discarded, and no person."""
    if not discarded_ids:
        return set()
    return {delivery_id for (delivery_id,) in await tx.fetch(_MISSED_AMONG, {"delivery_ids": list(discarded_ids)})}
