"""The statements of the store's transaction and of the probe.

No decision depends on the row count or LAST_INSERT_ID, because triggers on the tables can change both: an AFTER trigger
resets LAST_INSERT_ID, and with a BEFORE UPDATE trigger that fills a column, an unchanged row counts as changed.
Instead, the statement that updates the view fails if the event is not newer than the view.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from orbit.mysql.rows import RepeatedRow
from receiver.inbox.access import sql

NOT_NEWER: Final = 1690
"""ER_DATA_OUT_OF_RANGE: the error of ADVANCE_VIEW if the version is not higher than that of the view."""

_ONE: Final = "WHERE $scope AND event_id = $event_id"
_THESE: Final = "WHERE $scope AND event_id IN ($event_ids)"
_VERSIONS: Final = "SELECT task_id, task_version, last_event_id FROM receiver_task_views FORCE INDEX (PRIMARY)"

INSERT_INBOX: Final = sql(
    "INSERT INTO receiver_inbox (consumer_name, queue_id, event_id, event, event_sha256, applied, accepted_at)"
    " VALUES ($consumer_name, $queue_id, $event_id, $event, $event_sha256, 1, utc_timestamp(6))"
)
"""Insert the event into the inbox. Only here, a duplicate key means that the event is already recorded."""

INSERT_MANY: Final = RepeatedRow(INSERT_INBOX)
"""Insert many events, in the order of their keys. A duplicate key means that one of them is already recorded."""

ADVANCE_VIEW: Final = sql(
    "INSERT INTO receiver_task_views (consumer_name, queue_id, task_id, task_version, last_event_id, state, result,"
    " applied_events, created_at, updated_at) VALUES ($consumer_name, $queue_id, $task_id, $task_version,"
    " $last_event_id, $state, $result, 1, utc_timestamp(6), utc_timestamp(6)) AS new ON DUPLICATE KEY UPDATE"
    # MySQL assigns from left to right. The version comes first, so that a refused event fails before other assignments.
    " task_version = CASE WHEN (new.task_version > receiver_task_views.task_version"
    # ON DUPLICATE KEY UPDATE uses any unique key, not only the primary key. If somebody has added another unique key,
    # it could update the view of another task.
    " AND new.consumer_name = receiver_task_views.consumer_name AND new.queue_id = receiver_task_views.queue_id"
    " AND new.task_id = receiver_task_views.task_id) THEN new.task_version"
    # This causes an error on purpose: a negative result from an unsigned column is out of range, in every SQL mode that
    # a lane can have. It must use a value of the row. Otherwise, the optimizer would also calculate it for new views.
    " ELSE -1 - receiver_task_views.task_version END,"
    " last_event_id = new.last_event_id, state = new.state, result = new.result,"
    " applied_events = (receiver_task_views.applied_events + 1), updated_at = utc_timestamp(6)"
)
"""Create or update the view. If it succeeds, the view has the event. If it fails with NOT_NEWER, an event was not newer
than its task's view, which must then be read. This is also true for many rows in one statement."""

ADVANCE_MANY: Final = RepeatedRow(ADVANCE_VIEW)
"""Create or update many views, in the order of their keys. Either all of them are updated, or none."""

MARK_STALE: Final = sql(f"UPDATE receiver_inbox SET applied = 0 {_THESE}")
"""Record that these events did not update their views."""

SELECT_MANY: Final = sql(f"SELECT event_id, event_sha256, applied FROM receiver_inbox FORCE INDEX (PRIMARY) {_THESE}")
"""Find the recorded ones among many events."""

SELECT_VERSIONS: Final = sql(f"{_VERSIONS} WHERE $scope AND task_id IN ($task_ids) FOR UPDATE")
"""Read the version and last event id of views, and lock the rows until the transaction ends."""

SELECT_EARLIER_VERSIONS: Final = sql(
    f"{_VERSIONS} WHERE consumer_name IN ($names) AND queue_id = $queue_id AND task_id IN ($task_ids)"
    " ORDER BY task_version LOCK IN SHARE MODE"
)
"""Read the views of the receiver's earlier names. This waits for a COMMIT that was in doubt when the name changed."""

SELECT_SCOPES: Final = sql("SELECT consumer_name, queue_id FROM receiver_inbox GROUP BY consumer_name, queue_id")
"""List the names of all receivers with their queues. MySQL reads one entry of the index for each."""

SELECT_ANY_RECORDED: Final = sql(
    "SELECT event_id FROM receiver_inbox FORCE INDEX (PRIMARY) WHERE $scope ORDER BY event_id LIMIT $most"
)
"""Find a few recorded events. They are always the same ones, unless somebody deletes them."""

LOCK_IF_FREE: Final = sql(f"SELECT event_id FROM receiver_inbox {_ONE} FOR UPDATE SKIP LOCKED")
"""Lock a recorded event. Returns no row if another session has it."""

MOVE_TIME: Final = sql(f"UPDATE receiver_inbox SET accepted_at = accepted_at + INTERVAL 1 MICROSECOND {_ONE}")
MOVE_TIME_BACK: Final = sql(f"UPDATE receiver_inbox SET accepted_at = accepted_at - INTERVAL 1 MICROSECOND {_ONE}")
"""These two updates together do not change the row, but MySQL must write them to its logs."""
