"""The relay's transactions. A claim moves the due time of some rows and commits, so no lock lasts while Orbit is asked.

A claim skips locked rows, and remembers no position: a row that commits late is as due as any other. If a claim or its
outcome is lost, the rows become due again, and Orbit recognises their keys.

A new due time or state moves the row in the index `by_state`, so it must wait if the application has locked that gap.
A claim `InPlace` changes no indexed column, and so never waits for a gap.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.limits import Limits
from receiver.inbox.access import sql
from receiver.outbox import changed
from receiver.outbox.outcome import HELD, State
from receiver.outbox.request import NO_QUEUE, valid_time

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime

    from orbit.mysql.transaction import Asked, Transaction
    from receiver.outbox.outcome import SendResult

LEASE_S: Final = 15
"""How long other relays leave claimed rows alone. A request to Orbit ends sooner."""
BATCH_BYTES: Final = Limits().request_body_bytes
_SMALL_BYTES: Final = 2048
"""Larger requests are only read once it is known that they fit into the batch. Celery's usual message is smaller."""

_DUE: Final = (
    "FROM receiver_outbox FORCE INDEX (by_state)"
    " WHERE state = 'waiting' AND queue_id = {} AND due_at <= UTC_TIMESTAMP(6)"
    # No statement could name a key with half of a surrogate pair, so its row stays waiting.
    " AND COALESCE(chosen_queue_id, $own) = $own AND HEX(operation_key) NOT REGEXP '^(..)*ED[AB]'"
)
_THESE: Final = "WHERE queue_id = $queue_id AND operation_key IN ($keys)"
_BY_KEY: Final = "receiver_outbox FORCE INDEX (PRIMARY)"
# Texts are read as bytes, because those of an edited row need not be valid UTF-8.
_NAMES: Final = "operation_key, CAST(request_sha256 AS BINARY)"
_REQUEST: Final = f"LEFT(CAST(request AS BINARY), {BATCH_BYTES})"
# The `due_at` of a blocked row is the time of its next check. That is within a day, or for a chord never.
_BLOCKED: Final = (
    "SELECT 1 FROM receiver_outbox FORCE INDEX (by_state) WHERE state = 'blocked' AND queue_id IN ($own, '') AND due_at"
)

FIRST_DUE: Final = sql(
    "SELECT "
    + "".join(f"(SELECT due_at {_DUE.format(queue)} ORDER BY due_at LIMIT 1), " for queue in ("$own", "''"))
    + f"EXISTS ({_BLOCKED} <= UTC_TIMESTAMP(6)), EXISTS ({_BLOCKED} <= ADDDATE(UTC_TIMESTAMP(6), 1))"
)
LOCK_DUE: Final = sql(
    f"SELECT {_NAMES}, IF(LENGTH(request) <= {_SMALL_BYTES}, {_REQUEST}, ''), LENGTH(request), CAST(trace AS BINARY),"
    " IF(created_at < UTC_TIMESTAMP() - INTERVAL 1 DAY, created_at, NULL), chosen_queue_id IS NOT NULL,"
    f" CAST(due_at AS BINARY) {_DUE.format('$queue_id')} AND ($repeat OR reason IS NULL)"
    " AND ($at IS NULL OR due_at > $at OR due_at = $at AND operation_key > $key)"
    " ORDER BY due_at, operation_key LIMIT $most FOR UPDATE SKIP LOCKED"
)
REQUESTS: Final = sql(f"SELECT operation_key, {_REQUEST} FROM {_BY_KEY} {_THESE}")
_CHOOSE: Final = f"UPDATE {_BY_KEY} SET chosen_queue_id = COALESCE(chosen_queue_id, $chosen)"
POSTPONE: Final = sql(f"{_CHOOSE}, due_at = UTC_TIMESTAMP(6) + INTERVAL {LEASE_S} SECOND {_THESE}")
MARK_HELD: Final = sql(f"{_CHOOSE}, reason = '{HELD}' {_THESE}")
LOCK_THESE: Final = sql(f"SELECT {_NAMES}, state FROM {_BY_KEY} {_THESE} FOR UPDATE SKIP LOCKED")
MARK_SUBMITTED: Final = sql(
    f"UPDATE {_BY_KEY} SET state = 'submitted', task_id = ELT(FIELD(operation_key, $keys), $task_ids), reason = NULL,"
    f" due_at = UTC_TIMESTAMP(6) {_THESE}"
)
MARK_FAILED: Final = sql(f"UPDATE {_BY_KEY} SET state = $state, reason = $reason, due_at = UTC_TIMESTAMP(6) {_THESE}")


class Claimed(NamedTuple):
    """A row that is to be submitted.

    `old_since` is its `created_at` if it is older than a day, the least `retention_days`, and otherwise None.
    """

    key: str
    sha256: bytes
    request: bytes
    size: int
    trace: bytes | None
    old_since: datetime | None
    has_chosen_queue: bool
    due_at: bytes


class InPlace(NamedTuple):
    """The options of a claim that leaves `due_at` unchanged, and so waits for no gap lock of the application.

    The rows stay due, so the claim pages through them: it takes the rows after the position (`at`, `key`). Without
    `repeat`, it skips rows that were tried before.
    """

    repeat: bool = True
    at: str | None = None
    key: str = ""


class Due(NamedTuple):
    """Which of a relay's queue and NO_QUEUE have due rows, first the one that has waited longer.

    `has_blocked` says that a row with `after` is blocked, and `needs_check` that the check of one is due.
    """

    queues: list[str]
    needs_check: bool
    has_blocked: bool


async def poll(transaction: Transaction, queue_id: str) -> Due:
    """Return what is due for the relay of this queue."""
    ((*times, needs_check, has_blocked),) = await transaction.fetch(FIRST_DUE, {"own": queue_id})
    due = [(valid_time(at), name) for at, name in zip(times, (queue_id, NO_QUEUE), strict=True) if at]
    return Due([name for _, name in sorted(due)], bool(needs_check), bool(has_blocked))


async def claim(
    transaction: Transaction, queue_id: str, most: int, *, own: str, choose: bool, place: InPlace | None = None
) -> list[Claimed]:
    """Claim the rows that have been due longest, as many as fit into one request.

    `own` is the relay's queue. With `choose`, rows that name no queue record `own` before they are sent, so that no
    relay sends them to another queue later.
    """
    rows: list[Claimed] = []
    size = 0
    wanted = {"queue_id": queue_id, "own": own, "most": most, **(place or InPlace())._asdict()}
    for row in map(Claimed._make, await transaction.fetch(LOCK_DUE, wanted)):
        if (size := size + row.size) > BATCH_BYTES and rows:
            break
        rows.append(row._replace(old_since=row.old_since and valid_time(row.old_since)))
    if large := [row.key for row in rows if row.size > _SMALL_BYTES]:
        texts = dict(await transaction.fetch(REQUESTS, {"queue_id": queue_id, "keys": large}))
        rows = [row._replace(request=texts.get(row.key, row.request)) for row in rows]
    if rows:
        await transaction.execute(
            MARK_HELD if place else POSTPONE,
            {"queue_id": queue_id, "keys": [one.key for one in rows], "chosen": own if choose else None},
        )
    return rows


async def settle(transaction: Transaction, queue_id: str, outcomes: Mapping[Claimed, SendResult], *, own: str) -> None:
    """Record the outcomes. A row that the application has locked meanwhile is left for a later try.

    `own` is the relay's queue.
    """
    tried = {(row.key, row.sha256): outcome for row, outcome in outcomes.items()}
    submitted: dict[str, str | None] = {}
    failed: dict[SendResult, list[str]] = defaultdict(list)
    for key, sha256, state in await transaction.fetch(
        LOCK_THESE, {"queue_id": queue_id, "keys": [k for k, _ in tried]}
    ):
        if (outcome := tried.get((key, sha256))) is None:
            continue  # it was discarded, and another task has taken its key
        if state == State.SUBMITTED:
            continue  # by now, the row may name a person's retry of that task
        if outcome.state is State.SUBMITTED:  # also after a discard, which has come too late
            submitted[key] = outcome.task_id
        elif state == State.WAITING:
            failed[outcome].append(key)
    writes: list[Asked] = [
        (MARK_FAILED, {"queue_id": queue_id, "keys": keys, "state": outcome.state.value, "reason": outcome.reason})
        for outcome, keys in failed.items()
    ]
    if submitted:
        writes.append((MARK_SUBMITTED, {"queue_id": queue_id, "keys": [*submitted], "task_ids": [*submitted.values()]}))
    for write in writes:
        await transaction.execute(*write)
    await changed.note(transaction, own, [row.key for row, one in outcomes.items() if one.other_payload])
