"""The row with which a reader says that it waits for a task's value. No I/O, and no Celery.

It has no content and is only a hint. Pruning deletes it like a piece to which nothing refers, as 0.7.0 does too.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection

    from receiver.records.outbox.inserts import CompanionWrite

AWAITED: Final = "awaited"
"""The value of the column `part`."""

# To a reader that has waited for so long, the delay of a batch no longer matters.
_EXPIRY: Final = "ADDDATE(UTC_TIMESTAMP(6), INTERVAL 60 SECOND)"

# With only the columns of the key, MySQL scans the whole index of a table that it takes for small.
AWAITED_AMONG: Final = (
    f"FROM receiver_results FORCE INDEX (PRIMARY) WHERE result_id IN ($ids) AND part = '{AWAITED}' AND state = ''"
)


def write_awaited(result_ids: Collection[str]) -> CompanionWrite:
    """Return the INSERT for these stored ids. It locks them in their order, so that two readers cannot deadlock."""
    values = {f"id_{number}": result_id for number, result_id in enumerate(sorted(result_ids))}
    rows = ", ".join(f"(%({name})s, '{AWAITED}', '', '', {_EXPIRY}, {_EXPIRY})" for name in values)
    insert = (
        f"INSERT INTO receiver_results (result_id, part, state, content, expires_at, due_at) VALUES {rows}"
        " ON DUPLICATE KEY UPDATE state = ''"
    )
    return insert, values
