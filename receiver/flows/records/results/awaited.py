"""The SQL for a hint row in `receiver_results`, which says that a caller of `AsyncResult.get()` waits for a task.

A worker normally lets Orbit deliver a result later, in a batch, if nobody needs it at once. A worker that finds this
row does not let the result be delayed. This module does no I/O, and does not import Celery.

A hint needs no cleanup of its own. Pruning takes it for a piece that nothing refers to, and deletes it.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection

    from receiver.outbox.records.inserts import CompanionWrite

AWAITED: Final = "awaited"

# Once `get` has waited for a minute, the delay of a batch no longer matters to it.
_EXPIRY: Final = "ADDDATE(UTC_TIMESTAMP(6), INTERVAL 60 SECOND)"

# Every hint meets the condition on `state`, which is only there for the query plan. It adds a column that is not in the
# key. If a query only uses the columns of the key, MySQL scans the whole index of a table that it takes for small.
AWAITED_AMONG: Final = (
    f"FROM receiver_results FORCE INDEX (PRIMARY) WHERE result_id IN ($ids) AND part = '{AWAITED}' AND state = ''"
)


def write_awaited(result_ids: Collection[str]) -> CompanionWrite:
    """Return the INSERT of hints for these ids, which the caller runs alone.

    The rows are inserted in sorted order, so that two callers of `get` cannot deadlock.
    """
    values = {f"id_{number}": result_id for number, result_id in enumerate(sorted(result_ids))}
    rows = ", ".join(f"(%({name})s, '{AWAITED}', '', '', {_EXPIRY}, {_EXPIRY})" for name in values)
    insert = (
        f"INSERT INTO receiver_results (result_id, part, state, content, expires_at, due_at) VALUES {rows}"
        " ON DUPLICATE KEY UPDATE state = ''"
    )
    return insert, values
