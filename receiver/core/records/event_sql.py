"""The SQL for reading and pruning `receiver_inbox`.

The transaction that inserts events has its own SQL, in `receiver.core.inbox`. Afterwards, an event's text can change
once:

    no row ──INSERT──▶ whole ──REMOVE_RESULT──▶ without its result, as `receiver.core.records.body` describes

REMOVE deletes a row in either state.

To avoid deadlocks, every transaction locks events before views, each in the order of their keys. Pruning skips rows
that are locked.
"""
# ruff: noqa: S608 - only constants are formatted

from datetime import datetime
from typing import Final, NamedTuple

from receiver.core.records.access import sql
from receiver.core.records.outbox import successors
from receiver.core.records.schema import TASK_OF_EVENT

# The index by_time also begins with the columns of `$scope`. If MySQL chose it, it would sort the inbox for each page,
# or lock other rows.
_BY_ID: Final = "receiver_inbox FORCE INDEX (PRIMARY)"
_WHERE_EVENT_IDS: Final = "WHERE $scope AND event_id IN ($event_ids) ORDER BY event_id"
_NEXT_PAGE: Final = "$scope AND event_id > $after ORDER BY event_id LIMIT $most"
_COLUMNS: Final = "event_id, event, event_sha256, applied, accepted_at"
_COLUMNS_UNLESS_LARGE: Final = "event_id, IF(LENGTH(event) > $large, NULL, event), event_sha256, applied"

SELECT_SCOPES: Final = sql("SELECT consumer_name, queue_id FROM receiver_inbox GROUP BY consumer_name, queue_id")
"""MySQL reads only one index entry for each scope."""
ANY: Final = sql("SELECT 1 FROM receiver_inbox WHERE $scope LIMIT 1")
READ: Final = sql(f"SELECT {_COLUMNS} FROM {_BY_ID} {_WHERE_EVENT_IDS}")
STORED_IDS: Final = sql(f"SELECT event_id FROM {_BY_ID} {_WHERE_EVENT_IDS}")
WITHOUT_RESULTS: Final = sql(
    "SELECT event_id, CASE WHEN JSON_VALID(event) THEN JSON_REMOVE(event, '$.result')"
    f" ELSE event COLLATE utf8mb4_bin END, event_sha256, applied, accepted_at FROM {_BY_ID}"
    " WHERE $scope AND event_id IN ($event_ids) ORDER BY accepted_at, event_id"
)
"""Read events without their results, which can be large. An event comes whole if MySQL cannot parse it. That happens
even to valid JSON, if it has a number that does not fit into a double.
"""
KEYS_AND_TIMES: Final = sql(
    f"SELECT event_id, JSON_VALUE(event, '$.key'), JSON_VALUE(event, '$.occurred_at') FROM {_BY_ID}"
    " WHERE $scope AND event_id IN ($event_ids) AND JSON_VALID(event)"
)
_SELECT_IDS_AND_NEWEST: Final = "SELECT GROUP_CONCAT(event_id), MAX(CONCAT(accepted_at, ' ', event_id)) FROM"
SEEN_AMONG: Final = sql(f"{_SELECT_IDS_AND_NEWEST} {_BY_ID} WHERE $scope AND event_id IN ($event_ids)")
SEEN_BETWEEN: Final = sql(
    f"{_SELECT_IDS_AND_NEWEST} (SELECT event_id, accepted_at FROM {_BY_ID} WHERE $scope AND event_id BETWEEN $first"
    " AND $last ORDER BY event_id LIMIT $most) AS found"
)
"""SEEN_AMONG and SEEN_BETWEEN return the ids as one value, which costs the driver far less than a row for each."""

PAGE: Final = sql(f"SELECT {_COLUMNS} FROM {_BY_ID} WHERE {_NEXT_PAGE} LOCK IN SHARE MODE")
"""The lock waits for uncommitted rows, so no row that was inserted earlier is missed."""
SMALL_PAGE: Final = sql(f"SELECT {_COLUMNS_UNLESS_LARGE} FROM {_BY_ID} WHERE {_NEXT_PAGE}")
TASK_PAGE: Final = sql(
    f"SELECT {_COLUMNS_UNLESS_LARGE} FROM receiver_inbox FORCE INDEX (by_task) WHERE {TASK_OF_EVENT} = $task_id"
    f" AND {_NEXT_PAGE}"
)
PRUNABLE_PAGE: Final = sql(
    """SELECT event_id, IF(accepted_at < $before AND ($all OR INSTR(event, '"result":') > 0), LENGTH(event), NULL)"""
    f" FROM {_BY_ID} WHERE {_NEXT_PAGE}"
)
"""The size is NULL if there is nothing to prune."""

LOCK_SHARED: Final = sql(f"SELECT event_id FROM {_BY_ID} {_WHERE_EVENT_IDS} LOCK IN SHARE MODE")
"""Keep events from being pruned while their task's view is rebuilt from them."""
LOCK: Final = sql(f"SELECT event_id, event, applied FROM {_BY_ID} {_WHERE_EVENT_IDS} FOR UPDATE SKIP LOCKED")
MARK_APPLIED: Final = sql(f"UPDATE receiver_inbox SET applied = 1 {_WHERE_EVENT_IDS}")
REMOVE_RESULT: Final = sql(
    "UPDATE receiver_inbox SET event = $event WHERE $scope AND event_id = $event_id AND event_sha256 = $event_sha256"
)
REMOVE: Final = sql(f"DELETE /*+ INDEX(receiver_inbox PRIMARY) */ FROM receiver_inbox {_WHERE_EVENT_IDS}")

INDEXES: Final = sql(
    "SELECT INDEX_NAME, GROUP_CONCAT(COLUMN_NAME ORDER BY SEQ_IN_INDEX) FROM information_schema.STATISTICS"
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'receiver_inbox' AND IS_VISIBLE = 'YES' GROUP BY INDEX_NAME"
)
TIME_RANGE: Final = sql("SELECT MIN(accepted_at), MAX(accepted_at) FROM receiver_inbox WHERE $scope")
NEWEST: Final = sql("SELECT event_id FROM receiver_inbox WHERE $scope ORDER BY accepted_at DESC LIMIT $count")
OLDER: Final = sql(
    "SELECT event_id FROM receiver_inbox WHERE $scope AND accepted_at <= $at"
    " AND (accepted_at < $at OR event_id < $event_id) ORDER BY accepted_at DESC, event_id DESC LIMIT $count"
)
COUNT_IN_PERIOD: Final = sql(
    "SELECT COUNT(*) FROM (SELECT 1 FROM receiver_inbox"
    " WHERE $scope AND accepted_at >= $begin AND accepted_at < $end LIMIT $most) AS found"
)
_SINCE: Final = (
    "SELECT /*+ INDEX(receiver_inbox by_time) */ event_id FROM receiver_inbox WHERE $scope AND accepted_at >= $since"
)
IDS_SINCE: Final = sql(_SINCE)
IDS_SINCE_LOCKING: Final = sql(f"{_SINCE} LOCK IN SHARE MODE")
"""Unlike IDS_SINCE, this also waits for rows that are not committed yet."""

# A checksum of the event's idempotency key, for an index on that expression. It covers the JSON text from `"key":` to
# the end of the key's value, within 270 characters. Unlike MySQL's JSON functions, this reads only the beginning of a
# large event, and cannot make an INSERT fail.
_KEY_HASH: Final = """CRC32(SUBSTRING_INDEX(SUBSTRING({0}, LOCATE(_utf8mb4'"key":', {0}), 270), _utf8mb4'","', 1))"""
CREATE_KEY_INDEX: Final = f"CREATE INDEX by_key ON receiver_inbox (({_KEY_HASH.format('event')}))"
IDS_BY_KEY: Final = sql(
    "SELECT /*+ MAX_EXECUTION_TIME(2000) INDEX(receiver_inbox by_key) */ event_id FROM receiver_inbox WHERE $scope"
    f" AND {_KEY_HASH.format('event')} = {_KEY_HASH.format('$member')} ORDER BY accepted_at DESC LIMIT 200"
)
"""`$member` is the key as an event's JSON has it: `"key":"order-1","`. Only checksums are compared, so events with
other keys can be among them.
"""

OLD_EVENTS: Final = sql(
    f"SELECT accepted_at, event_id, {TASK_OF_EVENT} FROM receiver_inbox FORCE INDEX (by_time)"
    " WHERE $scope AND accepted_at >= $at AND (accepted_at > $at OR event_id > $after) AND accepted_at < $before"
    " ORDER BY accepted_at, event_id LIMIT $most"
)
EVENTS_OF_TASK: Final = sql(
    f"SELECT event_id FROM receiver_inbox FORCE INDEX (by_task) WHERE {TASK_OF_EVENT} = $task_id AND $scope LIMIT $most"
)
_VALID_JSON: Final = "IF(JSON_VALID(event), event, NULL)"
DESCRIBE: Final = sql(
    f"SELECT event_id, {TASK_OF_EVENT}, JSON_VALUE({_VALID_JSON}, '$.key'), JSON_VALUE({_VALID_JSON}, '$.retry_of'),"
    f" JSON_VALUE({_VALID_JSON}, '$.labels.{successors.RESUBMITTED_KEY_LABEL}'), LENGTH(event)"
    f" FROM {_BY_ID} WHERE $scope AND event_id IN ($event_ids)"
)
"""Read what pruning must know of each event: its task, that task's idempotency key, its predecessor, and its size.

A task can have a predecessor in two ways. After a retry, `retry_of` has the id of the earlier task. If the work of a
hand-back was sent again under a new key, a label has the old key.
"""


class OldEvent(NamedTuple):
    accepted_at: datetime
    event_id: str
    task_id: bytes
