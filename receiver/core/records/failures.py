"""The SQL of `receiver_failures`: the handler's latest exception for a row of the quarantine, under the same key.

A row here repeats the `detail` that it explains, and only counts while the quarantine still has that, because a later
refusal may have no exception. Once the event is stored, the row is emptied, because a receiver's account has no DELETE.
Pruning deletes the *orphans*, whose row in the quarantine is gone.

A transaction locks the quarantine's row first.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from receiver.core.records.access import sql
from receiver.core.records.old_requests import DETAIL, MAX_DETAIL
from receiver.core.records.quarantine import IS_STORED

_WHERE_DELIVERY: Final = "WHERE $scope AND delivery_id = $delivery_id"
_QUARANTINED: Final = (
    "SELECT 1 FROM receiver_quarantine AS q"
    " WHERE q.consumer_name = f.consumer_name AND q.queue_id = f.queue_id AND q.delivery_id = f.delivery_id"
)
_EMPTY: Final = "detail = '', message = '', traceback = ''"
_REPAIRED: Final = (
    "SELECT consumer_name, queue_id, delivery_id, f.failed_at FROM receiver_quarantine AS q"
    " JOIN receiver_failures AS f USING (consumer_name, queue_id, delivery_id)"
    f" WHERE $scope AND f.detail <> '' AND {IS_STORED}"
)

WRITE: Final = sql(
    "INSERT INTO receiver_failures (consumer_name, queue_id, delivery_id, detail, message, traceback, failed_at)"
    " VALUES ($consumer_name, $queue_id, $delivery_id, $detail, $message, $traceback, UTC_TIMESTAMP(6)) AS new"
    " ON DUPLICATE KEY UPDATE"
    " detail = new.detail, message = new.message, traceback = new.traceback, failed_at = new.failed_at"
)
REUSE: Final = sql(f"UPDATE IGNORE receiver_failures SET delivery_id = $new_id, {_EMPTY} {_WHERE_DELIVERY}")
"""Empty a row, and let it follow the quarantine's row to `$new_id`. So this table stays as small, without DELETE."""
READ: Final = sql(
    f"SELECT message, traceback FROM receiver_failures AS f {_WHERE_DELIVERY}"
    f" AND EXISTS ({_QUARANTINED} AND LEFT({DETAIL}, {MAX_DETAIL}) = LEFT(f.detail, {MAX_DETAIL}))"
)
REPAIRED: Final = sql(f"{_REPAIRED} AND ($with_discarded OR q.discarded_at IS NULL) LIMIT $most")
"""The parameters of ERASE. Only the number of rows that are not discarded has a limit."""
REPAIRED_AMONG: Final = sql(f"{_REPAIRED} AND delivery_id IN ($ids)")
ERASE: Final = sql(f"UPDATE receiver_failures SET {_EMPTY} {_WHERE_DELIVERY} AND failed_at = $failed_at")
"""The time spares a row that was written again since it was found."""
PAGE: Final = sql(
    f"SELECT delivery_id, failed_at, IF(EXISTS ({_QUARANTINED}), NULL, LENGTH(message) + LENGTH(traceback))"
    " FROM receiver_failures AS f WHERE $scope AND delivery_id > $after ORDER BY delivery_id LIMIT $most"
)
"""Only orphans have a size."""
DELETE: Final = sql(f"DELETE FROM receiver_failures {_WHERE_DELIVERY} AND failed_at = $failed_at")
"""The time spares a row whose event has failed again since PAGE."""
