"""The SQL with which the receiver's own connections use `receiver_revocations`."""
# ruff: noqa: S608 - only constants are formatted

from collections.abc import Collection
from datetime import datetime
from typing import Final

from receiver.records.access import Rows, sql
from receiver.records.joins.states import id_of_after
from receiver.records.outbox.states import NO_QUEUE, valid_time
from receiver.records.revocations.rows import Revocation, Target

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
SENT_AT: Final = sql(
    "SELECT MAX(created_at) FROM receiver_outbox WHERE operation_key = $key AND queue_id IN ('', $queue_id)"
)
# A row that is newer than its join's release only uses the same key again.
BLOCKED_AT: Final = sql(
    "SELECT MIN(blocked_at) FROM receiver_joins WHERE join_id IN ($ids) AND changed_at >= $written_at"
)
"""A release renews a row's `created_at`, without waiting for a cancellation that is not committed yet."""


async def revocations_of(rows: Rows, targets: Collection[Target]) -> list[tuple[Target, Revocation]] | None:
    """Return at least the revocations of these targets, or None if nobody revokes tasks. Safe to cancel."""
    kinds, texts = sorted({target.kind for target in targets}), sorted({target.text for target in targets})
    if not (found := await rows.fetch_if_migrated(FIND, kinds=kinds, targets=texts)):
        return None
    return [(Target(kind, text), Revocation(valid_time(at), signal)) for kind, text, at, signal in found if kind]


async def written_at(rows: Rows, key: str) -> datetime | None:
    """Return when the application wrote the task with this key, or None if it has no row. Safe to cancel."""
    ((created_at,),) = await rows.fetch(SENT_AT, key=key)
    if created_at is None:
        return None
    ids = [id_of_after(key, queue_id) for queue_id in (rows.scope["queue_id"], NO_QUEUE)]
    found = await rows.fetch_if_migrated(BLOCKED_AT, ids=ids, written_at=valid_time(created_at))
    return valid_time((found and found[0][0]) or created_at)
