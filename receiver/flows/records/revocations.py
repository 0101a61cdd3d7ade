"""The SQL with which the receiver reads, renews and prunes the table `receiver_revocations`.

The release of a blocked task sets its outbox row's `created_at` to the current time. A revocation from while it was
blocked must still apply to it, although it now looks older than the task. So the release renews that task's
revocations. It locks them last, after the outbox, and skips those that are locked.
"""
# ruff: noqa: S608 - only constants are formatted

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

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
_ENDED: Final = "ended"
_WITH_AWAITED: Final = f" UNION ALL (SELECT '{AWAITED}', result_id, NULL, NULL {AWAITED_AMONG})"
_WITH_ENDED: Final = (
    f" UNION ALL (SELECT '{_ENDED}', task_id, NULL, NULL FROM receiver_task_views FORCE INDEX (PRIMARY)"
    " WHERE consumer_name IN ($names) AND queue_id = $queue_id AND task_id IN ($task_ids))"
)
FIND_WITH_AWAITED: Final = sql(_FIND + _WITH_AWAITED)
FIND_WITH_ENDED: Final = sql(_FIND + _WITH_ENDED)
FIND_WITH_BOTH: Final = sql(_FIND + _WITH_ENDED + _WITH_AWAITED)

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


class Findings(NamedTuple):
    """`revocations` is None if their table is empty. `awaited` has ids of results, and `ended` ids of tasks."""

    revocations: list[tuple[Target, Revocation]] | None
    awaited: list[str]
    ended: list[str]


async def find_before_start(
    reader: RowReader,
    targets: Collection[Target],
    result_ids: Sequence[str],
    task_ids: Sequence[str],
    names: Sequence[str],
) -> Findings:
    """Return what a worker must know about tasks that are about to start. Safe to cancel.

    - The revocations of `targets`. The query combines every kind with every text, so the caller must ignore targets
      that it has not asked for.
    - Those of `result_ids` for which a caller of `get()` waits; see `receiver.flows.records.results.awaited`.
    - Those of `task_ids` that have a view under one of the receivers' `names`.

    The questions share a query only to save round trips.
    """
    parameters = _find_parameters(targets)
    plain, with_awaited = FIND, FIND_WITH_AWAITED
    if task_ids and names:
        parameters |= {"task_ids": [*task_ids], "names": [*names]}
        plain, with_awaited = FIND_WITH_ENDED, FIND_WITH_BOTH
    if result_ids:
        try:
            return _parse_findings(await reader.fetch(with_awaited, ids=[*result_ids], **parameters))
        except NotCommitted as error:
            if error.errno != LOCK_WAIT_TIMEOUT:  # a lock on the results' table must not hide a revocation
                raise
    return _parse_findings(await reader.fetch(plain, **parameters))


def _parse_findings(rows: list[tuple[Any, ...]]) -> Findings:
    return Findings(
        _parse_revocations([row for row in rows if row[0] not in {AWAITED, _ENDED}]),
        awaited=[text for kind, text, _, _ in rows if kind == AWAITED],
        ended=[text for kind, text, _, _ in rows if kind == _ENDED],
    )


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
