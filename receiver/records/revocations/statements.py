"""The SQL with which the receiver's own connections use `receiver_revocations`."""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from receiver.records.access import sql

# The second part adds a row without a kind unless the table is empty.
FIND: Final = sql(
    "(SELECT kind, target, revoked_at, terminate_signal FROM receiver_revocations"
    " WHERE kind IN ($kinds) AND target IN ($targets) AND queue_id IN ('', $queue_id))"
    " UNION ALL (SELECT NULL, NULL, NULL, NULL FROM receiver_revocations LIMIT 1)"
)

_REVOCATIONS: Final = "receiver_revocations FORCE INDEX (PRIMARY)"
_OF_TASK: Final = "WHERE kind = 'key' AND target = $key"
TRY_LOCK_OF_TASK: Final = sql(
    f"SELECT queue_id FROM {_REVOCATIONS} {_OF_TASK} AND revoked_at >= $since FOR UPDATE SKIP LOCKED"
)
RENEW: Final = sql(f"UPDATE {_REVOCATIONS} SET revoked_at = UTC_TIMESTAMP(6) {_OF_TASK} AND queue_id = $queue_id")
OLDEST: Final = sql(
    "SELECT revoked_at FROM receiver_revocations WHERE queue_id IN ($queues) ORDER BY revoked_at LIMIT 1"
)
LOCK_OLD: Final = sql(
    "SELECT kind, target, queue_id FROM receiver_revocations FORCE INDEX (by_time)"
    " WHERE revoked_at < $before AND queue_id IN ($queues) ORDER BY revoked_at LIMIT $most FOR UPDATE SKIP LOCKED"
)
DELETE: Final = sql("DELETE FROM receiver_revocations WHERE kind = $kind AND target = $target AND queue_id = $queue_id")
