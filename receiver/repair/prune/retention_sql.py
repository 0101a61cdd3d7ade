"""The SQL with which retention finds old rows, and removes those of the quarantine."""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from receiver.records.access import sql
from receiver.records.schema import TASK_OF_EVENT

OLD_EVENTS: Final = sql(
    f"SELECT accepted_at, event_id, {TASK_OF_EVENT} FROM receiver_inbox FORCE INDEX (by_time)"
    " WHERE $scope AND accepted_at >= $at AND (accepted_at > $at OR event_id > $after) AND accepted_at < $before"
    " ORDER BY accepted_at, event_id LIMIT $most"
)
VIEWS: Final = sql(
    "SELECT task_id, state, updated_at, applied_events FROM receiver_task_views FORCE INDEX (PRIMARY)"
    " WHERE $scope AND task_id IN ($task_ids)"
)
EVENTS_OF_TASK: Final = sql(
    f"SELECT event_id FROM receiver_inbox FORCE INDEX (by_task) WHERE {TASK_OF_EVENT} = $task_id AND $scope LIMIT $most"
)

_QUEUE: Final = "queue_id IN ($queue_id, '')"
WAITING_KEYS: Final = sql(
    "SELECT CAST(operation_key AS BINARY) FROM receiver_outbox FORCE INDEX (by_state)"
    f" WHERE state = 'waiting' AND {_QUEUE} AND created_at < $before LIMIT $most"
)
DISCARDED_SIZES: Final = sql(
    "SELECT delivery_id, LENGTH(event) FROM receiver_quarantine FORCE INDEX (PRIMARY)"
    " WHERE $scope AND delivery_id IN ($ids)"
)
REMOVE_DISCARDED: Final = sql(
    "DELETE /*+ INDEX(receiver_quarantine PRIMARY) */ FROM receiver_quarantine"
    " WHERE $scope AND delivery_id IN ($ids) AND discarded_at IS NOT NULL"
)
