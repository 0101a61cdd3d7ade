"""The SQL to close a subscription, and to find its last deliveries."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Final

from orbit.mysql.statement import Statement
from orbit.server.decide.delivery import Phase
from orbit.server.records.subscriptions import OPEN
from orbit.server.records.tables import deliveries, operations, subscriptions

_BY_PHASE: Final = f"FROM {deliveries} FORCE INDEX (ix_deliveries_phase)"
_UNFINISHED: Final = f"{_BY_PHASE} WHERE subscription_id = %s AND phase >= {min(Phase)}"
# One query for each phase. For a range in a dependent subquery, MySQL would read all finished deliveries too.
_HAS_UNFINISHED: Final = " OR ".join(
    f"(SELECT 1 {_BY_PHASE} WHERE subscription_id = s.subscription_id AND phase = {phase} LIMIT 1)" for phase in Phase
)

COUNT: Final = Statement(
    f"SELECT COUNT(*) FROM (SELECT 1 {_UNFINISHED} LIMIT %s) AS found", ("subscription_id", "most")
)
KEY: Final = Statement(
    f"SELECT operation_key FROM {operations} WHERE resource_id = %s AND kind = %s LIMIT 1", ("subscription_id", "kind")
)
FREE_KEY: Final = Statement(
    f"DELETE FROM {operations} WHERE resource_id = %s AND kind = %s", ("subscription_id", "kind")
)
CLOSE: Final = Statement(
    f"UPDATE {subscriptions} SET enabled = 0, closed_at = UTC_TIMESTAMP(6), closed_key = %s, unfinished_since = %s,"
    " window_size = 0, attempt_budget = 0, updated_at = UTC_TIMESTAMP(6) WHERE subscription_id = %s",
    ("closed_key", "unfinished_since", "subscription_id"),
)

NEXT_TO_EMPTY: Final = Statement(
    f"SELECT s.subscription_id FROM {subscriptions} AS s WHERE s.subscription_id > %s AND NOT ({OPEN})"
    f" AND ({_HAS_UNFINISHED}) ORDER BY s.subscription_id LIMIT 1",
    ("after",),
)
"""The next closed subscription that has unfinished deliveries."""
LOCK_UNFINISHED: Final = Statement(
    f"SELECT delivery_no {_UNFINISHED} LIMIT %s FOR UPDATE SKIP LOCKED", ("subscription_id", "batch")
)
