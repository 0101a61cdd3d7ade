"""The SQL for the gaps of subscriptions; see `decide.gap`."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.statement import Statement
from orbit.server.decide.gap import Ending, Gap, GapKind
from orbit.server.records.tables import removed_deliveries, subscription_gaps, subscriptions, tasks

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

_COLUMNS: Final = ", ".join(Gap._fields)
READ: Final = Statement(f"SELECT {_COLUMNS} FROM {subscription_gaps} WHERE subscription_id = %s", ("subscription_id",))
_WRITE: Final = Statement(
    f"INSERT INTO {subscription_gaps} (subscription_id, {_COLUMNS}) VALUES (%s{', %s' * len(Gap._fields)})"
    " ON DUPLICATE KEY UPDATE ended_at = %s, ending = %s",
    ("subscription_id", *Gap._fields, "ended_at", "ending"),
)
LAST_AUDIT_NO: Final = Statement("SELECT LAST_INSERT_ID()")
"""The number of the entry that this transaction has just added to the audit."""
OPEN_AGAIN: Final = Statement(
    f"UPDATE {subscriptions} SET enabled = 1, event_types = %s, window_size = %s, attempt_budget = %s,"
    " closed_at = NULL, closed_key = NULL, unfinished_since = NULL, updated_at = UTC_TIMESTAMP(6)"
    " WHERE subscription_id = %s",
    ("event_types", "window_size", "attempt_budget", "subscription_id"),
)
COPY_REMOVED: Final = Statement(
    f"INSERT IGNORE INTO {removed_deliveries} (subscription_id, acked_at, event_id, occurred_at)"
    f" SELECT %s, acked_at, event_id, occurred_at FROM {removed_deliveries} WHERE subscription_id = %s",
    ("subscription_id", "closed_id"),
)
"""Retention keeps about a hundred such rows for each subscription."""
OLDEST_IN_STATE: Final = Statement(
    f"SELECT updated_at FROM {tasks} FORCE INDEX (ix_tasks_listed) WHERE queue_id = %s AND application_id = %s"
    " AND state = %s ORDER BY queue_id, application_id, state, updated_at LIMIT 1",
    ("queue_id", "application_id", "state"),
)


async def read_gaps(tx: Transaction, subscription_id: str) -> list[Gap]:
    """Return all gaps of a subscription, also the ended ones."""
    rows = await tx.fetch(READ, {"subscription_id": subscription_id})
    return [
        Gap(number, GapKind(kind), since, until, closed_id, ended_at, ending and Ending(ending))
        for number, kind, since, until, closed_id, ended_at, ending in rows
    ]


async def write_gap(tx: Transaction, subscription_id: str, gap: Gap) -> None:
    """Store a new gap of a locked subscription, or the end of one."""
    names = {"kind": gap.kind.value, "ending": gap.ending and gap.ending.value}
    await tx.execute(_WRITE, {"subscription_id": subscription_id, **gap._asdict(), **names})
