"""The SQL for reading, repairing and pruning `receiver_task_views`.

A task can have several events, and its view follows the one with the highest version. The transaction that stores
events (`receiver.core.inbox`) has its own SQL. It creates the row, and only moves it to a higher version.
`receiver rebuild-view` repairs the row from the events in the inbox, and pruning removes it together with them.

`event_sql` has the order of locks.
"""
# ruff: noqa: S608 - only constants are formatted

from datetime import datetime
from typing import Final, NamedTuple

from receiver.core.records.access import sql

_WHERE_TASK: Final = "WHERE $scope AND task_id = $task_id"
_FROM_TASK_IDS: Final = "FROM receiver_task_views AS v WHERE $scope AND task_id IN ($task_ids) ORDER BY task_id"
_DIGEST_COLUMNS: Final = "v.task_id, v.task_version, v.last_event_id, v.state, SHA2(v.result, 256), v.applied_events"
_FROM_WITH_LAST_EVENT: Final = (
    "FROM receiver_task_views AS v LEFT JOIN receiver_inbox AS i FORCE INDEX (PRIMARY)"
    " ON i.consumer_name = v.consumer_name AND i.queue_id = v.queue_id AND i.event_id = v.last_event_id"
    " WHERE v.consumer_name = $consumer_name AND v.queue_id = $queue_id AND v.task_id IN ($task_ids)"
)

SCOPES: Final = sql("SELECT consumer_name, queue_id FROM receiver_task_views GROUP BY consumer_name, queue_id")
READ: Final = sql(
    f"SELECT state, task_version, last_event_id, applied_events, created_at, updated_at, result {_FROM_TASK_IDS}"
)
DIGESTS: Final = sql(f"SELECT {_DIGEST_COLUMNS} {_FROM_TASK_IDS}")
PAGE: Final = sql(
    f"SELECT {_DIGEST_COLUMNS} FROM receiver_task_views AS v WHERE $scope AND task_id > $after"
    " ORDER BY task_id LIMIT $most"
)
LAST_EVENTS: Final = sql(f"SELECT v.last_event_id, i.event_sha256 {_FROM_WITH_LAST_EVENT}")
STORED_END: Final = sql(
    "SELECT v.state, v.result, i.event FROM receiver_task_views AS v FORCE INDEX (PRIMARY)"
    " LEFT JOIN receiver_inbox AS i FORCE INDEX (PRIMARY)"
    " ON i.consumer_name = v.consumer_name AND i.queue_id = v.queue_id AND i.event_id = v.last_event_id"
    " WHERE v.consumer_name IN ($names) AND v.queue_id = $queue_id AND v.task_id = $task_id"
    " ORDER BY v.task_version DESC LIMIT 1"
)
# Events are stored as canonical JSON, which has no spaces, so a search in the text finds the task's id.
WITH_EVENTS: Final = sql(
    f"""SELECT {_DIGEST_COLUMNS}, INSTR(i.event, CONCAT('"task_id":"', v.task_id, '"')) > 0 {_FROM_WITH_LAST_EVENT}"""
)

LOCK: Final = sql(f"SELECT {_DIGEST_COLUMNS} {_FROM_TASK_IDS} FOR UPDATE")
LOCK_OLD: Final = sql(
    f"SELECT task_id, last_event_id, applied_events, updated_at < $before {_FROM_TASK_IDS} FOR UPDATE SKIP LOCKED"
)
"""Lock views for pruning, and read whether each was last updated before `$before`.

Views that are already locked are skipped. The application can lock views by reading them, and if pruning waited for
those locks, the application could get a deadlock.
"""
_TABLE_AND_SET: Final = (
    "receiver_task_views SET task_version = $task_version, last_event_id = $last_event_id, state = $state,"
    " updated_at = UTC_TIMESTAMP(6)"
)
CREATE: Final = sql(
    f"INSERT INTO {_TABLE_AND_SET}, result = $result, consumer_name = $consumer_name, queue_id = $queue_id,"
    " task_id = $task_id, applied_events = 1, created_at = UTC_TIMESTAMP(6)"
)
REPLACE: Final = sql(f"UPDATE {_TABLE_AND_SET}, result = $result {_WHERE_TASK}")
REPLACE_BUT_RESULT: Final = sql(f"UPDATE {_TABLE_AND_SET} {_WHERE_TASK}")
"""This is for an event whose own result was pruned."""
SET_COUNT: Final = sql(f"UPDATE receiver_task_views SET applied_events = $applied_events {_WHERE_TASK}")
REMOVE: Final = sql(f"DELETE FROM receiver_task_views {_WHERE_TASK}")
"""For a list of ids, MySQL may read all views of the scope, and wait for the lock of each."""

STATES: Final = sql(
    "SELECT task_id, state, updated_at, applied_events FROM receiver_task_views FORCE INDEX (PRIMARY)"
    " WHERE $scope AND task_id IN ($task_ids)"
)
OUTCOMES: Final = sql(
    "SELECT task_id, state, updated_at, last_event_id,"
    """ state <> 'SUCCEEDED' OR LOCATE('"continued":true', COALESCE(result, ''))"""
    " FROM receiver_task_views FORCE INDEX (PRIMARY)"
    " WHERE consumer_name IN ($names) AND queue_id = $queue_id AND task_id IN ($task_ids) ORDER BY updated_at"
)
"""A Celery task that is retried can end as a success in Orbit, and its result then has `"continued":true`."""
SIZES: Final = sql(
    "SELECT last_event_id, LENGTH(result) FROM receiver_task_views FORCE INDEX (PRIMARY)"
    " WHERE $scope AND task_id IN ($task_ids)"
)


class Outcome(NamedTuple):
    """A row of OUTCOMES, without the task's id. `may_continue` is false only if no retry can have followed the task."""

    state: str
    stored_at: datetime
    event_id: str
    may_continue: bool


class ViewState(NamedTuple):
    task_id: str
    state: str
    updated_at: datetime
    applied_events: int
