"""The SQL that counts the outbox's due tasks in one Celery queue, for Celery's question how long that queue is.

The queries are plain text with `%(name)s` parameters, so that any driver can run them. `name_hex` is the name of the
Celery queue in hexadecimal digits, and `queue_id` is the id of Orbit's queue.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from orbit.protocol.celery import PAYLOAD_VERSION
from receiver.core.records.outbox.states import RowState

_MAX_ROWS: Final = 10_000
"""A count reads at most this many rows of each state, as Orbit's own count does for each kind of task."""

_IS_DUE_IN_QUEUE: Final = (
    "IF(JSON_VALID(request), CAST(request->>'$.payload.queue' AS BINARY) = UNHEX(%(name_hex)s)"
    f" AND CAST(request->>'$.payload_version' AS BINARY) = '{PAYLOAD_VERSION}'"
    " AND IFNULL(CAST(LEFT(request->>'$.not_before', 19) AS DATETIME) <= UTC_TIMESTAMP(), TRUE), FALSE)"
)
"""The first 19 characters of `not_before` are the time in whole seconds."""
NOT_RELAYED: Final = (
    f"SELECT COUNT(*) FROM (SELECT {_IS_DUE_IN_QUEUE} AS counts, created_at FROM receiver_outbox FORCE INDEX (by_state)"
    f" WHERE queue_id = %(queue_id)s AND state = '{RowState.WAITING}'"
    f" ORDER BY due_at LIMIT {_MAX_ROWS}) AS oldest WHERE counts"
    " AND created_at <= SUBDATE(UTC_TIMESTAMP(6), INTERVAL %(age_us)s MICROSECOND)"
)
"""With `age_us`, a caller that polls leaves out the rows that were written since it began."""
WITHOUT_RESULT: Final = (
    "SELECT COUNT(*) FROM (SELECT IF(EXISTS (SELECT 1 FROM receiver_task_views AS ended"
    " WHERE ended.consumer_name IN %(names)s AND ended.task_id = receiver_outbox.task_id"
    " AND ended.queue_id = IFNULL(receiver_outbox.chosen_queue_id, receiver_outbox.queue_id)),"
    f" FALSE, {_IS_DUE_IN_QUEUE}) AS counts FROM receiver_outbox FORCE INDEX (by_state)"
    f" WHERE queue_id = %(queue_id)s AND state = '{RowState.SUBMITTED}'"
    f" ORDER BY due_at DESC LIMIT {_MAX_ROWS}) AS newest WHERE counts"
)
