"""The SQL with which the receiver's own connections use `receiver_revocations`."""

from typing import Final

from receiver.records.access import sql

# The second part adds a row without a kind unless the table is empty.
FIND: Final = sql(
    "(SELECT kind, target, revoked_at, terminate_signal FROM receiver_revocations"
    " WHERE kind IN ($kinds) AND target IN ($targets) AND queue_id IN ('', $queue_id))"
    " UNION ALL (SELECT NULL, NULL, NULL, NULL FROM receiver_revocations LIMIT 1)"
)
