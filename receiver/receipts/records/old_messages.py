"""The SQL with which pruning counts and deletes the old rows of `receiver_messages`.

All queries here read a bounded range of the index by time, so even counting goes page by page.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Final

from receiver.core.records.access import sql

_BY_TIME: Final = "FROM receiver_messages FORCE INDEX (by_time) WHERE"

LOCK: Final = sql(
    f"SELECT source, message_key, received_at {_BY_TIME} received_at >= $since AND received_at < $before"
    " ORDER BY received_at LIMIT $most FOR UPDATE SKIP LOCKED"
)
"""Lock a batch of old rows and their index entries, so that DELETE need not wait. At READ COMMITTED, no gap is locked.

`$since` skips the rows of earlier batches, which stay in the index for as long as any older transaction is open.
"""
DELETE: Final = sql("DELETE FROM receiver_messages WHERE source = $source AND message_key = $message_key")
DELETE_AS_READ: Final = sql(
    "DELETE FROM receiver_messages WHERE source = $source AND message_key = $key AND received_at = $received_at"
)
"""Delete a row that was read without a lock. The time spares the row of a resend that has replaced it since."""

END_OF_PAGE: Final = sql(
    f"SELECT MAX(received_at) FROM (SELECT received_at {_BY_TIME} received_at > $after AND received_at < $before"
    " ORDER BY received_at LIMIT $most) AS page"
)
COUNT: Final = sql(f"SELECT COUNT(*) {_BY_TIME} received_at > $after AND received_at <= $until")
