"""The SQL of `receiver_quarantine`, the dead-letter table: one row for each delivery whose event was refused.

For a conflict, `recorded_event_id` and `recorded_sha256` name the stored event. A row has these transitions:

    open ──▶ stored       the event has arrived again or was retried, and is now in the inbox
    open ──▶ discarded    by an operator, or because an `exactly_once` task has failed for the last time; a retry can
                          still store it
    discarded ──▶ open    a restore has undone that retry, and a replay has refused the event

The state is computed. An event counts as stored when the inbox has it with the same digest, so nothing has to be marked
after it has arrived again and was stored. The receiver's account cannot delete rows. When the table is full, a new
event takes the row of an event that is stored. The row of a discarded event is the record of that decision, so it
stays, and does not count towards the limit. There can be many such rows, so the queries skip them with the indexes
`by_state` and `by_event`.

Locks are taken in this order: a discard locks its row here before it inserts into the outbox the task that reports the
failure to Celery. Pruning locks a task's events and views before its rows here.
"""
# ruff: noqa: S608 - only constants are formatted

from enum import StrEnum
from typing import Final, NamedTuple

from orbit.mysql.statement import Statement
from receiver.core.records.access import sql
from receiver.core.records.old_requests import DETAIL, LAST_SEEN_AT, TIMES_SEEN

MAX_EVENTS: Final = 1000
"""How many events are kept for each receiver name and queue. Each has at most 512 KiB.

Receivers that refuse events at the same time can exceed the limit by one each.
"""

HAS_RESULT_OF_TASK: Final = sql(
    "SELECT 1 FROM receiver_quarantine WHERE queue_id = $queue_id AND task_id = $task_id"
    " AND (discarded_at IS NULL OR discarded_at >= $since) LIMIT 1"
)
"""Find whether a task has a refused result that an operator can still retry. No index has `task_id`, so this is for
rare cases.
"""
DISCARDED_SIZES: Final = sql(
    "SELECT delivery_id, LENGTH(event) FROM receiver_quarantine FORCE INDEX (PRIMARY)"
    " WHERE $scope AND delivery_id IN ($ids)"
)
_OCCURRED_AT: Final = "JSON_UNQUOTE(JSON_EXTRACT(IF(JSON_VALID(event), event, '{}'), '$.occurred_at'))"
"""An invalid event can have any text there, or NULL."""
OCCURRED_AT: Final = sql(
    f"SELECT {_OCCURRED_AT} FROM receiver_quarantine FORCE INDEX (PRIMARY) WHERE $scope AND delivery_id IN ($ids)"
)
REMOVE_DISCARDED: Final = sql(
    "DELETE /*+ INDEX(receiver_quarantine PRIMARY) */ FROM receiver_quarantine"
    " WHERE $scope AND delivery_id IN ($ids) AND discarded_at IS NOT NULL"
)
SIZES_BY_EVENT: Final = sql(
    "SELECT event_id, LENGTH(event) FROM receiver_quarantine FORCE INDEX (by_event)"
    " WHERE $scope AND event_id IN ($event_ids)"
)


class QuarantineState(StrEnum):
    OPEN = "open"
    STORED = "stored"
    DISCARDED = "discarded"


class QuarantinedIds(NamedTuple):
    delivery_id: str
    reason: str
    event_id: str | None
    task_id: str | None
    recorded_event_id: str | None


_FROM_SCOPE: Final = "FROM receiver_quarantine AS q WHERE $scope"
_WHERE_DELIVERY: Final = "WHERE $scope AND delivery_id = $delivery_id"
IS_STORED: Final = (
    "EXISTS (SELECT 1 FROM receiver_inbox AS i WHERE i.consumer_name = q.consumer_name AND i.queue_id = q.queue_id"
    " AND i.event_id = q.event_id AND i.event_sha256 = q.event_sha256)"
)
_IS_OPEN: Final = f"discarded_at IS NULL AND NOT {IS_STORED}"
_FROM_OPEN: Final = f"{_FROM_SCOPE} AND {_IS_OPEN}"
_STATE: Final = f"IF({IS_STORED}, 'stored', IF(q.discarded_at IS NULL, 'open', 'discarded'))"
# The start of the event's JSON, from which lists take the task's `handler` and `key`. The members of the JSON are
# sorted, so these two come before `labels`, `occurred_at`, and any of the user's data.
_EVENT_HEAD: Final = """SUBSTRING_INDEX(SUBSTRING_INDEX(LEFT(q.event, 2048), '"labels":', 1), '"occurred_at":', 1)"""
_COLUMNS: Final = (
    f"q.delivery_id, q.reason, {_STATE}, {TIMES_SEEN}, {LAST_SEEN_AT}, q.event_id, q.task_id, {DETAIL},"
    f" q.first_seen_at, q.event_sha256, q.recorded_event_id, q.recorded_sha256, {_EVENT_HEAD},"
    " r.requested_at, r.refusals, r.pending, r.unknown_type"
)
_JOIN_RETRIES: Final = "LEFT JOIN receiver_retries AS r USING (consumer_name, queue_id, delivery_id)"
_FROM_ENTRIES: Final = f"FROM receiver_quarantine AS q {_JOIN_RETRIES} WHERE $scope"
# `_FROM_RECENT` limits a query to the rows that an index can find: all that are not discarded, the most recently
# discarded ones, and those whose delivery id or event id is `$id`.
_SELECT_IDS_WHERE: Final = "SELECT delivery_id AS id FROM receiver_quarantine WHERE $scope AND"
_FROM_RECENT: Final = (
    f"FROM ({_SELECT_IDS_WHERE} discarded_at IS NULL UNION {_SELECT_IDS_WHERE} delivery_id = $id"
    f" UNION {_SELECT_IDS_WHERE} event_id = $id"
    f" UNION ({_SELECT_IDS_WHERE} discarded_at IS NOT NULL"
    f" ORDER BY discarded_at DESC LIMIT {2 * MAX_EVENTS})) AS recent"
    f" STRAIGHT_JOIN receiver_quarantine AS q ON q.delivery_id = id {_JOIN_RETRIES} WHERE $scope"
)
_OPEN_AND_NEWEST_FIRST: Final = "ORDER BY discarded_at IS NOT NULL, last_seen_at DESC, delivery_id LIMIT $most"

RECORD_REPEAT: Final = sql(
    "UPDATE receiver_quarantine SET times_seen = times_seen + 1, detail = $detail, reason = $reason,"
    " recorded_event_id = $recorded_event_id, recorded_sha256 = $recorded_sha256, last_seen_at = UTC_TIMESTAMP(6)"
    f" {_WHERE_DELIVERY} AND event_sha256 = $event_sha256"
)
COUNT: Final = sql(f"SELECT COUNT(*) {_FROM_SCOPE} AND discarded_at IS NULL")
FIND_REUSABLE: Final = sql(
    f"SELECT delivery_id {_FROM_SCOPE} AND discarded_at IS NULL AND {IS_STORED} ORDER BY last_seen_at LIMIT 1"
)
REUSE: Final = sql(
    "UPDATE receiver_quarantine SET delivery_id = $new_id, times_seen = 0,"
    f" first_seen_at = UTC_TIMESTAMP(6) {_WHERE_DELIVERY}"
)
"""Give a row to the delivery `$new_id`. ADD must follow, which fills in the rest, and raises `times_seen` to 1."""
_KEY_COLUMNS: Final = ("consumer_name", "queue_id", "delivery_id")
_VALUE_COLUMNS: Final = (
    "reason", "detail", "event_id", "task_id", "event", "event_sha256", "recorded_event_id", "recorded_sha256",
)  # fmt: skip
ADD: Final = Statement(
    f"INSERT INTO receiver_quarantine ({', '.join((*_KEY_COLUMNS, *_VALUE_COLUMNS))}, times_seen, first_seen_at,"
    " last_seen_at)"
    f" VALUES ({', '.join(['%s'] * len((*_KEY_COLUMNS, *_VALUE_COLUMNS)))}, 1, UTC_TIMESTAMP(6),"
    " UTC_TIMESTAMP(6)) AS new"
    f" ON DUPLICATE KEY UPDATE {', '.join(f'{name} = new.{name}' for name in _VALUE_COLUMNS)},"
    " times_seen = receiver_quarantine.times_seen + 1, last_seen_at = new.last_seen_at",
    (*_KEY_COLUMNS, *_VALUE_COLUMNS),
)
LIST: Final = sql(f"SELECT {_COLUMNS} {_FROM_RECENT} {_OPEN_AND_NEWEST_FIRST}")
WAITING: Final = sql(f"SELECT {_COLUMNS} {_FROM_ENTRIES} AND {_IS_OPEN} {_OPEN_AND_NEWEST_FIRST}")
SEARCH: Final = sql(
    f"SELECT {_COLUMNS} {_FROM_RECENT} AND NOT {IS_STORED}"
    f" AND ($id IN (delivery_id, event_id, task_id) OR LOCATE($member, {_EVENT_HEAD})) {_OPEN_AND_NEWEST_FIRST}"
)
"""`$member` is a piece of JSON, such as `"key":"order-17"`."""
OF_EVENT: Final = sql(f"SELECT /*+ INDEX(q by_event) */ {_COLUMNS} {_FROM_ENTRIES} AND event_id = $event_id LIMIT 1")
READ: Final = sql(f"SELECT /*+ INDEX(q PRIMARY) */ {_COLUMNS}, event {_FROM_ENTRIES} AND delivery_id IN ($ids)")
DISCARD: Final = sql(
    "UPDATE receiver_quarantine SET discarded_at = COALESCE(discarded_at, UTC_TIMESTAMP(6))"
    " WHERE $scope AND delivery_id IN ($ids)"
)
UNSTORED: Final = sql(
    f"SELECT /*+ INDEX(q PRIMARY) */ {_COLUMNS} {_FROM_ENTRIES} AND delivery_id IN ($ids) AND NOT {IS_STORED}"
)
STATES: Final = sql(f"SELECT delivery_id, {_STATE} {_FROM_SCOPE} AND delivery_id IN ($ids)")
EVENT_IDS: Final = sql(f"SELECT delivery_id, event_id {_FROM_SCOPE} AND delivery_id IN ($ids) AND event_id IS NOT NULL")
SET_DIGEST: Final = sql(f"UPDATE receiver_quarantine SET event_sha256 = $event_sha256 {_WHERE_DELIVERY}")
"""Give a row the digest of the event in the inbox, so that it counts as stored.

The two only differ if the event was invalid when it arrived, and a newer receiver writes its text differently.
"""
SCOPES: Final = sql("SELECT consumer_name, queue_id FROM receiver_quarantine GROUP BY consumer_name, queue_id")
OPEN_IDS: Final = sql(
    f"SELECT delivery_id, reason, event_id, task_id, recorded_event_id {_FROM_OPEN} ORDER BY delivery_id"
)
"""There are about `MAX_EVENTS` open rows at most."""
OPEN_OCCURRED_AT: Final = sql(f"SELECT delivery_id, {_OCCURRED_AT} {_FROM_OPEN}")
STORED_IDS: Final = sql(f"SELECT delivery_id {_FROM_SCOPE} AND discarded_at IS NULL AND {IS_STORED}")
"""These count towards `MAX_EVENTS` too."""
FAILING_OCCURRED_AT: Final = sql(f"SELECT {_OCCURRED_AT} {_FROM_OPEN} AND reason IN ('handler_failed', 'unavailable')")
"""The times of the valid events that a fix can still store."""
DISCARDED: Final = sql(f"SELECT event_id {_FROM_SCOPE} AND discarded_at IS NOT NULL")
MAX_DISCARDED_COUNTED: Final = 2 * MAX_EVENTS
COUNT_DISCARDED: Final = sql(
    f"SELECT COUNT(*) FROM (SELECT /*+ INDEX(q by_state) */ 1 {_FROM_SCOPE} AND discarded_at >= $since"
    f" AND NOT {IS_STORED} LIMIT {MAX_DISCARDED_COUNTED}) AS counted"
)
DISCARDED_AMONG: Final = sql(
    f"SELECT /*+ INDEX(q by_event) */ event_id {_FROM_SCOPE} AND event_id IN ($ids) AND discarded_at IS NOT NULL"
    f" AND NOT {IS_STORED}"
)
WITH_DETAIL_AMONG: Final = sql(
    f"SELECT /*+ INDEX(q by_event) */ event_id, detail {_FROM_SCOPE} AND event_id IN ($ids) AND detail LIKE $pattern"
)
EVER_DISCARDED: Final = sql(
    f"SELECT /*+ INDEX(q by_event) */ event_id {_FROM_SCOPE} AND event_id IN ($ids) AND discarded_at IS NOT NULL"
)
REOPEN: Final = sql("UPDATE receiver_quarantine SET discarded_at = NULL WHERE $scope AND event_id = $event_id")
DISCARDED_BEFORE: Final = sql(
    f"SELECT discarded_at, {_COLUMNS} {_FROM_ENTRIES} AND discarded_at >= $at"
    " AND (discarded_at > $at OR delivery_id > $after)"
    " AND discarded_at < $before AND NOT (pending <=> 1) ORDER BY discarded_at, delivery_id LIMIT $most"
)
"""An event with a pending request is left out, so that no retention removes it."""
REMOVE_FOR_EVENTS: Final = sql("DELETE FROM receiver_quarantine WHERE $scope AND event_id IN ($ids)")
"""Delete the rows of events that pruning deletes from the inbox. Otherwise, a retry could store them again."""
LAST_DISCARDED: Final = sql(
    f"SELECT discarded_at, {_COLUMNS} {_FROM_ENTRIES} AND discarded_at IS NOT NULL"
    " AND (NOT $only_requested OR pending = 1)"
    " AND ($at IS NULL OR discarded_at < $at OR discarded_at = $at AND delivery_id < $after)"
    f" AND NOT {IS_STORED} ORDER BY discarded_at DESC, delivery_id DESC LIMIT $most"
)
_SMALL_BYTES: Final = 8192
OUTLINES: Final = sql(
    f"SELECT delivery_id, IF(OCTET_LENGTH(event) <= {_SMALL_BYTES}, CAST(event AS BINARY),"
    " CAST(JSON_REMOVE(IF(JSON_VALID(event), event, '{}'),"
    " IF(LOCATE($mark, event), '$.result.payload.body', '$.result'), '$.result.end', '$.result.value') AS BINARY))"
    f" {_FROM_SCOPE} AND delivery_id IN ($ids)"
)
"""Read events for display. A large one comes without its result.

But if it contains `$mark`, its result is in a format of ours: the message of an `exactly_once` task, or the outcome of
a Celery task. Then only the message's arguments, the outcome and the return value are left out of the result.
"""
TAKE_OVER: Final = sql(
    "UPDATE IGNORE receiver_quarantine AS q SET consumer_name = $name WHERE consumer_name IN ($others)"
    f" AND queue_id = $queue_id AND NOT {IS_STORED}"
)
"""After a receiver was renamed to `$name`, move the unstored events of its earlier names, `$others`, to it."""
