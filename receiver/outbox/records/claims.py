"""The transactions of the relay, which submits the outbox's rows to Orbit: poll, claim, and record the outcomes.

A relay repeats these steps:

1. `poll` reads the first due rows, and locks nothing.
2. `claim` takes a short lease on a batch. It moves the rows' `due_at` into the future and commits, so other relays
   leave them alone, and no lock is held during the request to Orbit. It skips locked rows, and remembers no position,
   so it cannot miss a row that commits late.
3. After that request, `record_outcomes` stores each row's next state.

If a claim or its outcome is lost, the rows become due again. Orbit recognises their idempotency keys, as long as the
same application in Orbit sends them again.

The SQL has these parameters:

    $own        the id of the relay's queue in Orbit
    $queue_id   a value of that column, which is NO_QUEUE ('') if the row names no queue
    $sent       the keys that the leader has sent without a claim and not yet marked, which must not be sent again
    $lock       the name of the MySQL lock whose holder is the leader
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import json
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.protocol.limits import Limits
from receiver.core.records.access import sql
from receiver.core.records.outbox.states import (
    HAS_VALID_KEY,
    NO_QUEUE,
    OTHER_ARGUMENTS,
    SAME_WORK,
    RowState,
    valid_time,
)
from receiver.core.records.outbox.transitions import (
    CLAIM,
    CLAIM_IN_PLACE,
    HOLD,
    MARK_FAILED,
    MARK_SUBMITTED,
    WHERE_KEYS,
)
from receiver.core.records.state import QUEUE_OF_EACH_RECEIVER

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from datetime import datetime

    from orbit.mysql.transaction import Transaction

MAX_BATCH_BYTES: Final = Limits().request_body_bytes
_SMALL_REQUEST_BYTES: Final = 2048
"""Larger requests are only read once it is known that they fit into the batch. Celery's usual message is smaller."""
POLL_LIMIT: Final = 16
_MAX_POLLED_BYTES: Final = 16 * 1024

LOCKED_REASON: Final = (
    "an open transaction locks the outbox, so the task is sent, but cannot be marked as submitted. End that"
    " transaction, and use READ COMMITTED"
)

# An empty `$sent` is passed as NULL, for which NOT IN would match no row, but IS NOT TRUE matches all.
_IS_DUE: Final = (
    "due_at <= UTC_TIMESTAMP(6) AND operation_key IN ($sent) IS NOT TRUE"
    f" AND COALESCE(chosen_queue_id, $own) = $own AND {HAS_VALID_KEY}"
)
# Texts are read as bytes, because those of an edited row need not be valid UTF-8.
_KEY_AND_DIGEST: Final = "operation_key, CAST(request_sha256 AS BINARY)"
_REQUEST: Final = f"LEFT(CAST(request AS BINARY), {MAX_BATCH_BYTES})"
# In a blocked row with `after`, `due_at` is the time of the next check, which is always within a day. A chord's row
# never matches, because its `due_at` is decades ahead.
_ANY_BLOCKED_WITH_DUE_AT: Final = (
    "SELECT 1 FROM receiver_outbox FORCE INDEX (by_state)"
    f" WHERE state = '{RowState.BLOCKED}' AND queue_id IN ($own, '') AND due_at"
)

_TASK_COLUMNS: Final = (
    f"{_KEY_AND_DIGEST}, IF(LENGTH(request) <= $bytes, {_REQUEST}, ''), LENGTH(request), CAST(trace AS BINARY),"
    " IF(created_at < UTC_TIMESTAMP() - INTERVAL 1 DAY, created_at, NULL), chosen_queue_id IS NOT NULL,"
    " CAST(due_at AS BINARY), CAST(handler AS BINARY), CAST(row_id AS BINARY),"
    f" task_id IS NOT NULL OR CAST(reason AS BINARY) <=> '{SAME_WORK}'"
)
_NO_TASK_COLUMNS: Final = ", ".join(["NULL"] * 11)


def _union_due_rows(queue_number: int, queue_sql: str) -> str:
    return (
        f" UNION ALL (SELECT {queue_number}, NULL, NULL, NULL, NULL, NULL, {_TASK_COLUMNS}"
        " FROM receiver_outbox FORCE INDEX (by_state)"
        f" WHERE state = '{RowState.WAITING}' AND queue_id = {queue_sql} AND {_IS_DUE}"
        f" ORDER BY due_at, operation_key LIMIT {POLL_LIMIT})"
    )


# A poll is a single query, whose rows have three parts: a queue number, the columns of `_PollSummary`, and those of
# `DueTask`. Each row has NULLs in the parts that it does not use:
#
#                    queue number      executed, receivers_json, leader, needs_check, has_blocked     DueTask
#     the summary    NULL              the values (the first two only in some polls)                  11 NULLs
#     a due row      0 ($own), 1 ('')  5 NULLs                                                        the values
_SUMMARY_COLUMNS: Final = (
    f"IS_USED_LOCK($lock), EXISTS ({_ANY_BLOCKED_WITH_DUE_AT} <= UTC_TIMESTAMP(6)),"
    f" EXISTS ({_ANY_BLOCKED_WITH_DUE_AT} <= ADDDATE(UTC_TIMESTAMP(6), 1))"
)
_POLL: Final = f"{_SUMMARY_COLUMNS}, {_NO_TASK_COLUMNS}" + _union_due_rows(0, "$own") + _union_due_rows(1, "''")

POLL: Final = sql(f"SELECT NULL, NULL, NULL, {_POLL}")
POLL_AS_LEADER: Final = sql(f"SELECT NULL, @@GLOBAL.gtid_executed, NULL, {_POLL}")
"""POLL, which also reads the ids (GTIDs) of the server's committed transactions.

The leader waits for new transactions between its polls; see `receiver.outbox.commits`. Those in `gtid_executed` need
not wake it: MySQL reads the variable before the first row, so this poll has already seen all their rows.
"""
_RECEIVER_QUEUES: Final = (
    f"SELECT CAST(JSON_ARRAYAGG(queue_id) AS BINARY) FROM ({QUEUE_OF_EACH_RECEIVER.text}) AS receivers"
)
POLL_WITH_RECEIVERS: Final = sql(f"SELECT NULL, @@GLOBAL.gtid_executed, ({_RECEIVER_QUEUES}), {_POLL}")
"""POLL_AS_LEADER, which also lists the queues that use this database, each once for every RECEIVER_NAME that it has."""
LOCK_DUE: Final = sql(
    f"SELECT {_TASK_COLUMNS} FROM receiver_outbox FORCE INDEX (by_state)"
    f" WHERE state = '{RowState.WAITING}' AND queue_id = $queue_id AND {_IS_DUE}"
    " AND ($repeat OR COALESCE(reason, '') = '')"
    " AND ($at IS NULL OR due_at > $at OR due_at = $at AND operation_key > $key)"
    " ORDER BY due_at, operation_key LIMIT $most FOR UPDATE SKIP LOCKED"
)
REQUESTS: Final = sql(f"SELECT operation_key, {_REQUEST} FROM receiver_outbox FORCE INDEX (PRIMARY) {WHERE_KEYS}")
EXISTING: Final = sql(f"SELECT operation_key FROM receiver_outbox FORCE INDEX (PRIMARY) {WHERE_KEYS}")
LOCK_BY_KEYS: Final = sql(
    f"SELECT {_KEY_AND_DIGEST}, state FROM receiver_outbox FORCE INDEX (PRIMARY) {WHERE_KEYS} FOR UPDATE SKIP LOCKED"
)


class DueTask(NamedTuple):
    """A row that is to be submitted, with the columns of `_TASK_COLUMNS`.

    `sha256` is the digest of the request, which tells this task from a later one with the same key.

    `request` is empty if the query has left it out because of its `size`. `old_since` is the row's `created_at` if it
    is older than a day, which is Orbit's shortest `retention_days`, and otherwise None.

    The row `accepts_any_task` with its key if it has stood for one before, or if an operator has said so.
    """

    key: str
    sha256: bytes
    request: bytes
    size: int
    trace: bytes | None
    old_since: datetime | None
    has_chosen_queue: bool
    due_at: bytes
    handler: bytes
    row_id: str | None = None
    accepts_any_task: bool = False


class SendResult(NamedTuple):
    state: RowState
    reason: str | None = None
    task_id: str | None = None


class InPlaceClaim(NamedTuple):
    """The options of a claim that works while the application holds a gap lock on the index `by_state`.

    A locking read under REPEATABLE READ can take such a lock. A new `due_at` or state moves a row in that index, so
    neither a normal claim nor an outcome can be stored meanwhile. This claim only writes columns outside the index,
    such as LOCKED_REASON into `reason`. It is no lease: the rows stay due, and other relays may send them too.

    The relay therefore pages through them, taking the rows after the position (`at`, `key`). Without `repeat`, it skips
    rows that were tried before, which are those that have a `reason`.
    """

    repeat: bool = True
    at: str | None = None
    key: str = ""


class _PollSummary(NamedTuple):
    executed: str | None
    receivers_json: bytes | None
    leader: int | None
    needs_check: int
    has_blocked: int


class PollResult(NamedTuple):
    """`queues` has the first due rows by `queue_id`, the queue that has waited longer first.

    `has_blocked` says that a row with `after` is blocked, and `needs_check` that the check of such a row is due.
    """

    queues: dict[str, list[DueTask]]
    needs_check: bool
    has_blocked: bool
    leader: int | None
    executed: str | None
    receivers: Sequence[str] = ()

    @property
    def keys(self) -> set[str]:
        return {row.key for rows in self.queues.values() for row in rows}

    @property
    def is_complete(self) -> bool:
        for rows in self.queues.values():
            if len(rows) >= POLL_LIMIT or any(len(row.request) != row.size for row in rows):
                return False
        return True


async def poll(
    transaction: Transaction,
    queue_id: str,
    *,
    lock: str = "none",
    sent: Sequence[str] = (),
    leads: bool = False,
    with_receivers: bool = False,
) -> PollResult:
    """Only the leader gets the column `request`, because any other relay must claim a row before it sends it."""
    as_leader = POLL_WITH_RECEIVERS if with_receivers else POLL_AS_LEADER
    rows = await transaction.fetch(
        as_leader if leads else POLL,
        {"own": queue_id, "lock": lock, "sent": _or_null(sent), "bytes": _MAX_POLLED_BYTES if leads else 0},
    )
    return _parse_poll(rows, queue_id)


def _parse_poll(rows: Sequence[Sequence[Any]], queue_id: str) -> PollResult:
    queue_by_number = (queue_id, NO_QUEUE)
    summary_width = len(_PollSummary._fields)
    summaries: list[_PollSummary] = []
    queue_of_task: list[tuple[DueTask, str]] = []
    for queue_number, *columns in rows:
        if queue_number is None:
            summaries.append(_PollSummary._make(columns[:summary_width]))
        else:
            queue_of_task.append((_parse_task(columns[summary_width:]), queue_by_number[queue_number]))
    (summary,) = summaries

    queues: dict[str, list[DueTask]] = {}
    for task, task_queue_id in sorted(queue_of_task, key=lambda pair: (pair[0].due_at, pair[0].key)):
        queues.setdefault(task_queue_id, []).append(task)
    return PollResult(
        queues,
        needs_check=bool(summary.needs_check),
        has_blocked=bool(summary.has_blocked),
        leader=summary.leader,
        executed=summary.executed,
        receivers=json.loads(summary.receivers_json or "[]"),
    )


def _parse_task(columns: Sequence[Any]) -> DueTask:
    row = DueTask._make(columns)
    row_id = columns[-2] and columns[-2].decode(errors="replace")
    return row._replace(old_since=row.old_since and valid_time(row.old_since), row_id=row_id)


def _or_null(keys: Sequence[str]) -> list[Any]:
    return [*keys] or [None]


async def claim(
    transaction: Transaction,
    queue_id: str,
    limit: int,
    *,
    relay_queue_id: str,
    record_queue: bool,
    in_place: InPlaceClaim | None = None,
    sent: Sequence[str] = (),
) -> list[DueTask]:
    """Claim the rows that have been due longest, as many as fit into one request, except those with keys in `sent`.

    With `record_queue`, rows that name no queue record the relay's before they are sent, so that no relay sends them to
    another queue later.
    """
    rows: list[DueTask] = []
    batch_bytes = 0
    parameters = {"queue_id": queue_id, "own": relay_queue_id, "most": limit, **(in_place or InPlaceClaim())._asdict()}
    parameters |= {"sent": _or_null(sent), "bytes": _SMALL_REQUEST_BYTES}
    for row in map(_parse_task, await transaction.fetch(LOCK_DUE, parameters)):
        batch_bytes += row.size
        if batch_bytes > MAX_BATCH_BYTES and rows:
            break
        rows.append(row)
    if large_keys := [row.key for row in rows if row.size > _SMALL_REQUEST_BYTES]:
        requests = dict(await transaction.fetch(REQUESTS, {"queue_id": queue_id, "keys": large_keys}))
        rows = [row._replace(request=requests.get(row.key, row.request)) for row in rows]
    if rows:
        claimed = {
            "queue_id": queue_id,
            "keys": [row.key for row in rows],
            "chosen": relay_queue_id if record_queue else None,
        }
        if in_place:
            await transaction.execute(CLAIM_IN_PLACE, {**claimed, "reason": LOCKED_REASON})
        else:
            await transaction.execute(CLAIM, claimed)
    return rows


async def record_outcomes(
    transaction: Transaction,
    queue_id: str,
    outcomes: Mapping[DueTask, SendResult],
    *,
    relay_queue_id: str,
    record_queue: bool = False,
) -> list[DueTask]:
    """Store the next state of each row. Return the rows that were skipped because somebody has locked them.

    A row can have changed while its task was being sent, so this locks and reads it again.

    - If it is submitted, it stays as it is. Its task id may by now be that of an operator's retry.
    - Otherwise, a success is always recorded, even if an operator has discarded the row, because Orbit has the task.
    - A failure is only recorded if the row is still waiting.
    """
    outcome_by_identity = {(row.key, row.sha256): outcome for row, outcome in outcomes.items()}
    submitted: dict[str, str | None] = {}
    changed: dict[str, str | None] = {}
    failed: dict[SendResult, list[str]] = defaultdict(list)
    current_rows = await transaction.fetch(
        LOCK_BY_KEYS, {"queue_id": queue_id, "keys": [key for key, _ in outcome_by_identity]}
    )
    for key, sha256, state in current_rows:
        if (outcome := outcome_by_identity.get((key, sha256))) is None:
            continue  # the digest differs: the row was discarded, and another task has taken its key
        if state == RowState.SUBMITTED:
            continue
        if outcome.state is RowState.SUBMITTED:
            submitted[key] = outcome.task_id
        elif state == RowState.WAITING and outcome.reason == OTHER_ARGUMENTS:
            changed[key] = outcome.task_id
        elif state == RowState.WAITING:
            failed[outcome].append(key)
    parameters = {"queue_id": queue_id, "chosen": relay_queue_id if record_queue else None}
    for failure, keys in failed.items():
        values = {**parameters, "keys": keys, "state": failure.state.value, "reason": failure.reason}
        await transaction.execute(MARK_FAILED, values)
    if submitted:
        await transaction.execute(
            MARK_SUBMITTED, {**parameters, "keys": [*submitted], "task_ids": [*submitted.values()]}
        )
    if changed:
        await transaction.execute(
            HOLD, {"queue_id": queue_id, "own": relay_queue_id, "keys": [*changed], "task_ids": [*changed.values()]}
        )
    if not (skipped_keys := {key for key, _ in outcome_by_identity} - {key for key, _, _ in current_rows}):
        return []
    # SKIP LOCKED leaves out locked rows and missing ones alike, and only the locked ones may be tried again. A row can
    # be missing because a failover has lost it together with its task. If the application then writes its key again,
    # this outcome must not be recorded for the new row.
    existing = {key for (key,) in await transaction.fetch(EXISTING, {"queue_id": queue_id, "keys": [*skipped_keys]})}
    return [row for row in outcomes if row.key in existing]
