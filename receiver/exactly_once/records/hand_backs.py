"""The SQL for a task that is submitted again, in place of one whose payload an earlier release has handed back."""

from typing import Final

COPY_RECEIPTS: Final = (
    "INSERT IGNORE INTO receiver_receipts (task_key, queue_id, celery_id, task_id, attempt_id, session_id, written_at,"
    " step, value) SELECT %(new_key)s, queue_id, celery_id, task_id, attempt_id, session_id, UTC_TIMESTAMP(6), step,"
    " value FROM receiver_receipts AS old FORCE INDEX (PRIMARY) WHERE task_key = %(key)s AND queue_id = %(queue_id)s"
    " LOCK IN SHARE MODE"
)
"""Give the new task the receipts of the old one. The lock waits for an attempt whose COMMIT is still on its way."""
