"""The SQL with which the receiver reads, renews and prunes the table `receiver_revocations`.

The release of a blocked task sets its outbox row's `created_at` to the current time. A revocation from while it was
blocked must still apply to it, although it now looks older than the task. So the release renews that task's
revocations. It locks them last, after the outbox, and skips those that are locked.
"""
# ruff: noqa: S608 - only constants are formatted

from collections.abc import Collection
from datetime import datetime
from typing import Any, Final

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import NotCommitted
from receiver.core.records.access import RowReader, sql
from receiver.core.records.join_states import after_join_id
from receiver.core.records.outbox.states import NO_QUEUE, valid_time
from receiver.flows.records.results.awaited import AWAITED, AWAITED_AMONG
from receiver.outbox.records.revocations import Revocation, Target

# The second SELECT adds a row of NULLs unless the table is empty. So no rows at all mean that nobody revokes tasks.
_FIND: Final = (
    "(SELECT kind, target, revoked_at, terminate_signal FROM receiver_revocations"
    " WHERE kind IN ($kinds) AND target IN ($targets) AND queue_id IN ('', $queue_id))"
    " UNION ALL (SELECT NULL, NULL, NULL, NULL FROM receiver_revocations LIMIT 1)"
)
FIND: Final = sql(_FIND)
FIND_WITH_AWAITED: Final = sql(f"{_FIND} UNION ALL (SELECT '{AWAITED}', result_id, NULL, NULL {AWAITED_AMONG})")

_REVOCATIONS: Final = "receiver_revocations FORCE INDEX (PRIMARY)"
_WHERE_TASK_KEY: Final = "WHERE kind = 'key' AND target = $key"
# `$since` is when the application wrote the task. A revocation from before that was meant for an earlier task.
TRY_LOCK_OF_TASK: Final = sql(
    f"SELECT queue_id FROM {_REVOCATIONS} {_WHERE_TASK_KEY} AND revoked_at >= $since FOR UPDATE SKIP LOCKED"
)
RENEW: Final = sql(
    f"UPDATE {_REVOCATIONS} SET revoked_at = UTC_TIMESTAMP(6) {_WHERE_TASK_KEY} AND queue_id = $queue_id"
)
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
BLOCKED_AT: Final = sql(
    "SELECT MIN(blocked_at) FROM receiver_joins WHERE join_id IN ($ids) AND changed_at >= $written_at"
)
"""When the application wrote a task that was blocked and has been released since.

RENEW alone is not enough, because a release does not wait for a revocation that is not committed yet. Such a revocation
stays older than the row's new `created_at`, and so must be compared with this time instead.

`$written_at` is that `created_at`. If it is later than the join's release (`changed_at`), the row is another task that
only reuses the key, and the join is ignored.
"""


async def find_revocations(reader: RowReader, targets: Collection[Target]) -> list[tuple[Target, Revocation]] | None:
    """Return the revocations of these targets, or None if the table is empty. Safe to cancel.

    The query combines every kind with every text, so the caller must ignore targets that it has not asked for.
    """
    return _parse_revocations(await reader.fetch(FIND, **_find_parameters(targets)))


async def find_revocations_and_awaited(
    reader: RowReader, targets: Collection[Target], result_ids: list[str]
) -> tuple[list[tuple[Target, Revocation]] | None, list[str]]:
    """Like `find_revocations`, but also return those of `result_ids` for which a caller of `get()` waits.

    The two questions share a query only to save a round trip; see `receiver.flows.records.results.awaited`.
    """
    if targets and result_ids:
        try:
            rows = await reader.fetch(FIND_WITH_AWAITED, ids=result_ids, **_find_parameters(targets))
        except NotCommitted as error:
            if error.errno != LOCK_WAIT_TIMEOUT:  # a lock on the results' table must not hide a revocation
                raise
        else:
            awaited = [result_id for kind, result_id, _, _ in rows if kind == AWAITED]
            return _parse_revocations([row for row in rows if row[0] != AWAITED]), awaited
    return await find_revocations(reader, targets), []


def _find_parameters(targets: Collection[Target]) -> dict[str, list[str]]:
    kinds, texts = sorted({target.kind for target in targets}), sorted({target.text for target in targets})
    return {"kinds": [*kinds], "targets": texts}


def _parse_revocations(rows: list[tuple[Any, ...]]) -> list[tuple[Target, Revocation]] | None:
    if not rows:
        return None
    return [
        (Target(kind, text), Revocation(valid_time(revoked_at), signal))
        for kind, text, revoked_at, signal in rows
        if kind
    ]


async def find_written_at(reader: RowReader, key: str) -> datetime | None:
    """Return when the application wrote the task with this key, or None if it has no row. Safe to cancel."""
    ((created_at,),) = await reader.fetch(SENT_AT, key=key)
    if created_at is None:
        return None
    join_ids = [after_join_id(key, queue_id) for queue_id in (reader.scope["queue_id"], NO_QUEUE)]
    ((blocked_at,),) = await reader.fetch(BLOCKED_AT, ids=join_ids, written_at=valid_time(created_at))
    return valid_time(blocked_at or created_at)
