"""The SQL of `receiver_retries`: why a row of the quarantine is to be tried again, under the same key.

- An operator's *request* is `pending` until a receiver has stored or refused the event, or an operator discards it. The
  receiver that takes it sets `leased_until`.
- The *note*, `requested_at` and `refusals`, outlasts the request. A retry that Orbit carries out has only a note.
- `unknown_type` says that the last refusal was by a process without a function for the task, so another should try.

Most rows of the quarantine have no row here. Pruning deletes the *orphans*, whose row in the quarantine is gone.

A transaction locks the quarantine's row first.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from receiver.core.records.access import sql

_KEY: Final = "consumer_name, queue_id, delivery_id"
_WHERE_DELIVERY: Final = "WHERE $scope AND delivery_id = $delivery_id"
_IS_FREE: Final = "pending = 1 AND (leased_until IS NULL OR leased_until <= UTC_TIMESTAMP(6))"
_QUARANTINED: Final = (
    "SELECT 1 FROM receiver_quarantine AS q WHERE q.consumer_name = receiver_retries.consumer_name"
    " AND q.queue_id = receiver_retries.queue_id AND q.delivery_id = receiver_retries.delivery_id"
)

REQUEST: Final = sql(
    f"INSERT INTO receiver_retries ({_KEY}, requested_at, refusals, pending, unknown_type)"
    f" SELECT * FROM (SELECT {_KEY}, UTC_TIMESTAMP(6) AS asked_at, times_seen, $pending AS is_pending, 0"
    " FROM receiver_quarantine WHERE $scope AND delivery_id IN ($ids)) AS new"
    " ON DUPLICATE KEY UPDATE requested_at = new.asked_at, refusals = new.times_seen,"
    " pending = GREATEST(receiver_retries.pending, new.is_pending)"
)
"""Write the note, and with `$pending` the request. A request that is pending keeps its lease."""
FREE_REQUESTS: Final = sql(
    "SELECT /*+ INDEX(receiver_retries by_state) */ delivery_id FROM receiver_retries"
    f" WHERE $scope AND {_IS_FREE} AND EXISTS ({_QUARANTINED}) AND delivery_id > $after"
    " ORDER BY delivery_id LIMIT $most"
)
TAKE_REQUEST: Final = sql(
    "UPDATE receiver_retries SET leased_until = UTC_TIMESTAMP(6) + INTERVAL $lease_s SECOND"
    f" {_WHERE_DELIVERY} AND {_IS_FREE}"
)
"""This changes no row if another worker was faster."""
END_REQUESTS: Final = sql(
    "UPDATE receiver_retries SET pending = 0, leased_until = NULL WHERE $scope AND delivery_id IN ($ids)"
)
RECORD_REFUSAL: Final = sql(
    f"UPDATE receiver_retries SET pending = 0, leased_until = NULL, unknown_type = 0 {_WHERE_DELIVERY}"
)
RECORD_UNKNOWN_TYPE: Final = sql(
    f"INSERT INTO receiver_retries ({_KEY}, pending, unknown_type)"
    " VALUES ($consumer_name, $queue_id, $delivery_id, 0, 1)"
    " ON DUPLICATE KEY UPDATE pending = 0, leased_until = NULL, unknown_type = 1"
)
FORGET_NOTE: Final = sql(f"UPDATE receiver_retries SET requested_at = NULL, refusals = NULL {_WHERE_DELIVERY}")
REUSE: Final = sql(f"UPDATE IGNORE receiver_retries SET delivery_id = $new_id {_WHERE_DELIVERY}")
"""Let a row follow the quarantine's row to `$new_id`. So this table stays as small, without DELETE."""
TAKE_OVER: Final = sql(
    "UPDATE IGNORE receiver_retries SET consumer_name = $name WHERE consumer_name IN ($others)"
    f" AND queue_id = $queue_id AND NOT EXISTS ({_QUARANTINED})"
)
"""Follow the rows that `quarantine.TAKE_OVER` has moved."""
PAGE: Final = sql(
    f"SELECT delivery_id, IF(EXISTS ({_QUARANTINED}), NULL, 0) FROM receiver_retries"
    " WHERE $scope AND delivery_id > $after ORDER BY delivery_id LIMIT $most"
)
"""As in `failures.PAGE`, only orphans have a size."""
DELETE: Final = sql(f"DELETE FROM receiver_retries {_WHERE_DELIVERY} AND NOT EXISTS ({_QUARANTINED})")
