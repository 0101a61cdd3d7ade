"""The SQL with which the receiver writes task outcomes to `receiver_results`, reads them for reports, and prunes them.

`rows` explains the formats.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from orbit.mysql.rows import RepeatedRow
from receiver.core.records.access import pyformat_sql, sql
from receiver.flows.records.results.rows import (
    CHORD_COPY_PREFIX,
    GROUP_PART,
    TASK_PART,
    WRITE_OUTCOME,
    WRITE_SECONDHAND_OUTCOME,
)

WRITE_OUTCOMES: Final = {
    False: RepeatedRow(pyformat_sql(WRITE_OUTCOME)),
    True: RepeatedRow(pyformat_sql(WRITE_SECONDHAND_OUTCOME)),
}
"""The statement that writes many states, by whether they are secondhand; see WRITE_SECONDHAND_OUTCOME."""
FAILED_STEPS: Final = sql(
    "SELECT r.result_id, r.state, "
    + ", ".join(f"IF(JSON_VALID(i.event), i.event->>'$.{path}', NULL)" for path in ("labels.id", "key", "error_code"))
    + " FROM receiver_results AS r FORCE INDEX (PRIMARY) STRAIGHT_JOIN receiver_task_views AS v FORCE INDEX (PRIMARY)"
    " ON v.consumer_name IN ($names) AND v.queue_id IN ($queues) AND v.task_id = r.task_id"
    " STRAIGHT_JOIN receiver_inbox AS i FORCE INDEX (PRIMARY)"
    " ON i.consumer_name = v.consumer_name AND i.queue_id = v.queue_id AND i.event_id = v.last_event_id"
    " WHERE r.result_id IN ($ids) AND r.part = ''"
)
"""Find which task has made each of the chord members in `$ids` fail.

A member that is a chain has the id of its last step, but an earlier step may be the one that failed. `$names` and
`$queues` list all receiver names and queues, so that the joins can use the primary keys.
"""

_TABLE_BY_KEY: Final = "receiver_results FORCE INDEX (PRIMARY)"
_WHERE_ROW: Final = "WHERE result_id = $id AND part = $part"
_REFERENCE: Final = "LEFT(content, 100)"
"""If the value is stored in pieces, this is enough to tell which they are."""
DUE_PAGE: Final = sql(
    "SELECT due_at, result_id, part, LENGTH(content) FROM receiver_results FORCE INDEX (by_time)"
    " WHERE due_at >= $at AND (due_at > $at OR result_id > $id OR result_id = $id AND part > $part) AND due_at <= $now"
    " ORDER BY due_at, result_id, part LIMIT $most"
)
LOCK_DUE: Final = sql(
    f"SELECT result_id, expires_at <= UTC_TIMESTAMP(6), {_REFERENCE} FROM {_TABLE_BY_KEY}"
    " WHERE result_id IN ($ids) AND part = $part AND due_at <= UTC_TIMESTAMP(6) FOR UPDATE SKIP LOCKED"
)
_IS_PROGRESS: Final = f"part = '{TASK_PART}' AND state NOT IN ('SUCCESS', 'FAILURE', 'REVOKED')"
REFERENCES: Final = sql(
    f"SELECT result_id, {_REFERENCE}, {_IS_PROGRESS} FROM {_TABLE_BY_KEY} WHERE result_id IN ($ids)"
    f" AND (part IN ('{TASK_PART}', '{GROUP_PART}') OR LEFT(part, {len(CHORD_COPY_PREFIX)}) = '{CHORD_COPY_PREFIX}')"
)
"""Read the references of the rows with these ids, so that pruning keeps the pieces that are still in use.

The last column says whether the row is a progress report: a state that is not final, and will soon be replaced.
"""
LOCK_PIECE: Final = sql(f"SELECT 1 FROM {_TABLE_BY_KEY} {_WHERE_ROW} FOR UPDATE SKIP LOCKED")
POSTPONE_UNTIL_EXPIRY: Final = sql(f"UPDATE {_TABLE_BY_KEY} SET due_at = expires_at {_WHERE_ROW}")
POSTPONE: Final = sql(
    f"UPDATE {_TABLE_BY_KEY} SET due_at = ADDDATE(UTC_TIMESTAMP(6), INTERVAL $seconds SECOND) {_WHERE_ROW}"
)

WRITER_OF_STATE: Final = sql("SELECT task_id FROM receiver_results WHERE result_id IN ($ids) AND part = ''")
"""The Orbit task whose outcome has written the state of an id. For a step that never ran, that is the failed one."""

DELETE: Final = sql(f"DELETE FROM receiver_results {_WHERE_ROW}")
