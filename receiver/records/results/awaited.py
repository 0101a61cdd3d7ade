"""The SQL for a hint row in `receiver_results`, which says that a caller of `AsyncResult.get()` waits for a task.

A worker lets Orbit deliver a result later, in a batch, if nobody needs it at once. It does not do so if it finds this
row, which `receiver.celery.results.waiting` writes. This module does no I/O, and does not import Celery.

The row has no content. It needs no cleanup of its own: the table also holds pieces of large values, and pruning takes
the row for a piece that nothing refers to, and deletes it. That also works in workers of release 0.7.0.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection

    from receiver.records.outbox.inserts import CompanionWrite

AWAITED: Final = "awaited"
"""The value of the column `part` that marks such a row."""

# To a reader that has waited for so long, the delay of a batch no longer matters.
_EXPIRY: Final = "ADDDATE(UTC_TIMESTAMP(6), INTERVAL 60 SECOND)"

# The condition on `state` is for the query plan. If a query only uses the columns of the key, MySQL scans the whole
# index of a table that it takes for small.
AWAITED_AMONG: Final = (
    f"FROM receiver_results FORCE INDEX (PRIMARY) WHERE result_id IN ($ids) AND part = '{AWAITED}' AND state = ''"
)
"""The FROM and WHERE clauses that find the hints for the ids in `$ids`."""


def write_awaited(result_ids: Collection[str]) -> CompanionWrite:
    """Return the INSERT of hints for these ids. It locks them in sorted order, so that two readers cannot deadlock."""
    values = {f"id_{number}": result_id for number, result_id in enumerate(sorted(result_ids))}
    rows = ", ".join(f"(%({name})s, '{AWAITED}', '', '', {_EXPIRY}, {_EXPIRY})" for name in values)
    insert = (
        f"INSERT INTO receiver_results (result_id, part, state, content, expires_at, due_at) VALUES {rows}"
        " ON DUPLICATE KEY UPDATE state = ''"
    )
    return insert, values
