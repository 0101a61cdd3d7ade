"""The SQL for the blocked rows of the outbox: tasks that are not sent to Orbit until other tasks have finished.

A chord's row is an *announcement*, an internal task that sends the callback. In its payload, `headers` has the
callback's name and Celery id, and `end` says what has ended: here, the chord.

In the parameters, `$queue_id` is a value of that column, and `$own` is the receiver's queue.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final, NamedTuple

from orbit.protocol.celery import ANNOUNCEMENTS
from receiver.core.records.access import RowReader, sql
from receiver.core.records.holds import WHERE_BLOCKED
from receiver.core.records.join_states import AFTER_PREFIX, JoinState, after_join_id, chord_join_id
from receiver.core.records.outbox.states import (
    AFTER_KEYS,
    CHECK_LONGEST_S,
    HAS_AFTER_KEYS,
    HAS_VALID_KEY,
    REQUEST_BYTES,
    RowState,
)
from receiver.core.records.outbox.transitions import BLOCKED_ROW, RELEASABLE_ROW

MAX_ROWS_PER_ROUND: Final = 50
MAX_CHORDS_SEARCHED: Final = 10_000
"""A search for a value that has no index only reads this many of the newest chords."""

_AFTER_KEYS_BYTES: Final = "IF(LENGTH(o.request) > o.request_bytes, LENGTH(o.request) - o.request_bytes, 0)"
_PAYLOAD_FIELD: Final = "IF(JSON_VALID(request), request->>'$.payload.{}', NULL)"
IS_CANCELLED: Final = (
    "(SELECT MAX(r.revoked_at) FROM receiver_revocations AS r WHERE r.kind = 'key' AND r.target = o.operation_key"
    " AND (o.queue_id = '' OR r.queue_id IN (o.queue_id, ''))) >= o.created_at"
)
_MAX_REVOCATIONS: Final = 1000
"""URGENT reads this many of the newest revocations. A row with an older one is only found at its regular check."""


LOCK_DUE: Final = sql(
    f"SELECT operation_key, queue_id, {_AFTER_KEYS_BYTES} FROM receiver_outbox AS o FORCE INDEX (by_state)"
    f" WHERE state = '{RowState.BLOCKED}' AND queue_id = $queue_id AND due_at <= UTC_TIMESTAMP(6)"
    f" AND {HAS_VALID_KEY} ORDER BY due_at LIMIT {MAX_ROWS_PER_ROUND} FOR UPDATE SKIP LOCKED"
)
URGENT: Final = sql(
    "(SELECT operation_key, queue_id, 0 FROM receiver_joins FORCE INDEX (by_state)"
    f" WHERE state = '{JoinState.READY}' AND queue_id IN ($own, '')"
    f" ORDER BY changed_at DESC LIMIT {MAX_ROWS_PER_ROUND})"
    f" UNION (SELECT o.operation_key, o.queue_id, {_AFTER_KEYS_BYTES} FROM"
    " (SELECT kind, target, queue_id, revoked_at FROM receiver_revocations FORCE INDEX (by_time)"
    f" WHERE revoked_at > SUBDATE(UTC_TIMESTAMP(6), INTERVAL {CHECK_LONGEST_S} SECOND)"
    f" ORDER BY revoked_at DESC LIMIT {_MAX_REVOCATIONS}) AS r"
    " STRAIGHT_JOIN receiver_outbox AS o FORCE INDEX (PRIMARY) ON o.operation_key = r.target"
    " WHERE r.kind = 'key' AND r.queue_id IN ($own, '') AND o.queue_id IN ($own, '')"
    f" AND o.state = '{RowState.BLOCKED}' AND r.revoked_at >= o.created_at)"
)
"""Find the rows to check before they are due. These are rows whose complete join could not release them (READY), and
rows that were just cancelled.
"""
CANCELLED: Final = sql(
    "SELECT o.operation_key FROM receiver_revocations AS r FORCE INDEX (PRIMARY)"
    " STRAIGHT_JOIN receiver_outbox AS o FORCE INDEX (PRIMARY) ON o.operation_key = r.target AND o.queue_id = $queue_id"
    " WHERE r.kind = 'key' AND r.target IN ($keys) AND r.queue_id IN ($own, '') AND r.revoked_at >= o.created_at"
)
TRY_LOCK_KEYS: Final = sql(
    f"SELECT {AFTER_KEYS} FROM receiver_outbox FORCE INDEX (PRIMARY) {BLOCKED_ROW}"
    f" AND {HAS_AFTER_KEYS} FOR UPDATE SKIP LOCKED"
)
"""In these names, TRY_ means that a row is skipped if somebody else has locked it."""
LOCK_ROW: Final = sql(f"SELECT 1 FROM receiver_outbox FORCE INDEX (PRIMARY) {BLOCKED_ROW} FOR UPDATE")
_SELECT_RELEASABLE: Final = (
    f"SELECT CAST(request AS BINARY), reason, created_at FROM receiver_outbox FORCE INDEX (PRIMARY) {RELEASABLE_ROW}"
)
LOCK_TASK: Final = sql(f"{_SELECT_RELEASABLE} FOR UPDATE")
TRY_LOCK_TASK: Final = sql(f"{_SELECT_RELEASABLE} FOR UPDATE SKIP LOCKED")
IS_BLOCKED: Final = sql(f"SELECT 1 FROM receiver_outbox FORCE INDEX (PRIMARY) {RELEASABLE_ROW}")


UNCHECKED: Final = sql(
    "SELECT COUNT(*) - COUNT(j.join_id), COALESCE(MAX(TIMESTAMPDIFF(SECOND,"
    " IF(j.join_id IS NULL, o.created_at, GREATEST(o.created_at, o.due_at)), UTC_TIMESTAMP(6))), 0)"
    f" FROM (SELECT operation_key, queue_id, created_at, due_at FROM receiver_outbox {WHERE_BLOCKED}"
    f" AND due_at <= ADDDATE(UTC_TIMESTAMP(6), INTERVAL {CHECK_LONGEST_S} SECOND) ORDER BY due_at LIMIT $most) AS o"
    f" LEFT JOIN receiver_joins AS j ON j.join_id = RTRIM(CONCAT('{AFTER_PREFIX}', o.operation_key, ' ', o.queue_id))"
    f" AND j.state IN ('{JoinState.WAITING}', '{JoinState.HELD}')"
)
"""Show whether the checks keep up: count the rows with `after` that have no join yet, and find by how many seconds the
most overdue check is late. A row without a join is late since it was written, because a check moves `due_at` forward
even if it then fails to make the join.
"""
NAMES: Final = sql(
    "SELECT operation_key, queue_id, handler, "
    + ", ".join(_PAYLOAD_FIELD.format(path) for path in ("headers.task", "headers.id", "end.chord"))
    + f" FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys) AND state = '{RowState.BLOCKED}'"
)
BY_CALLBACK: Final = sql(
    f"SELECT operation_key FROM (SELECT operation_key, queue_id, due_at FROM receiver_outbox {WHERE_BLOCKED}"
    f" ORDER BY due_at DESC LIMIT {MAX_CHORDS_SEARCHED}) AS newest"
    " STRAIGHT_JOIN receiver_outbox FORCE INDEX (PRIMARY) USING (operation_key, queue_id)"
    f" WHERE CAST({_PAYLOAD_FIELD.format('headers.id')} AS BINARY) IN ($ids) ORDER BY newest.due_at DESC LIMIT 1"
)
"""Find a chord by its callback's Celery id. Chords have the highest `due_at`, so the newest are read first."""
READ_AFTER_KEYS: Final = sql(
    f"SELECT {AFTER_KEYS} FROM receiver_outbox FORCE INDEX (PRIMARY)"
    " WHERE operation_key = $key AND queue_id = $queue_id"
)
TASKS_OF_KEYS: Final = sql(
    f"SELECT o.operation_key, o.task_id, {IS_CANCELLED} FROM receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " WHERE o.operation_key IN ($ids) AND ($queue_id = '' OR o.queue_id IN ($queue_id, '')) AND o.task_id IS NOT NULL"
)
READ_ANNOUNCEMENTS: Final = sql(
    "SELECT operation_key, "
    + ", ".join(_PAYLOAD_FIELD.format(path) for path in ("end.state", "end.code", "end.chord"))
    + " FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys)"
)

REQUESTS: Final = sql(
    f"SELECT operation_key, state, {REQUEST_BYTES} FROM receiver_outbox"
    " FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys) AND queue_id IN ($queue_id, '')"
)
_SELECT_KEYS: Final = (
    "SELECT CAST(operation_key AS BINARY) FROM receiver_outbox FORCE INDEX (by_state) WHERE queue_id IN ($queue_id, '')"
)
LIVE_KEYS: Final = sql(
    f"({_SELECT_KEYS} AND state IN ('{RowState.WAITING}', '{RowState.REFUSED}') LIMIT $most)"
    f" UNION ALL ({_SELECT_KEYS} AND state = '{RowState.SUBMITTED}' AND due_at >= $since LIMIT $most)"
)
"""Find the keys of tasks that may still run or report to a chord, for the check for stalled work: unsent rows, and
those submitted since `$since`. A refused row counts as live, and so does a task whose result cannot be stored. Each of
these is already reported as a problem of its own.
"""


class AnnouncementRow(NamedTuple):
    """An announcement either reports another task's `state` and error `code`, or runs the callback of a `chord`."""

    key: str
    state: str | None
    code: str | None
    chord: str | None

    @property
    def is_chord(self) -> bool:
        """Whether it runs a chord's callback. `chord` cannot tell, because it is missing if the callback is large."""
        return self.state == "JOINED"


class DueRow(NamedTuple):
    """`new_bytes` is the size of the row's awaited keys, and 0 once its join is made."""

    key: str
    queue_id: str
    new_bytes: int

    @property
    def join_id(self) -> str:
        return after_join_id(self.key, self.queue_id)


class BlockedNames(NamedTuple):
    """The last three fields are only set for a chord."""

    key: str
    queue_id: str
    handler: str
    callback: str | None
    callback_id: str | None
    chord: str | None

    @property
    def join_id(self) -> str:
        return (
            chord_join_id(self.chord or "") if self.handler in ANNOUNCEMENTS else after_join_id(self.key, self.queue_id)
        )


async def read_announcements(rows: RowReader, keys: list[str]) -> list[AnnouncementRow]:
    """Raises NotCommitted. Safe to cancel."""
    return [AnnouncementRow._make(row) for row in await rows.fetch(READ_ANNOUNCEMENTS, keys=keys)]
