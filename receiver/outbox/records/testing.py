"""The SQL that lists and clears the outbox in an application's own tests (`receiver.testing`, `django.under_test`).

The statements are plain strings, so that Django's tests need not load SQLAlchemy for them.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from receiver.core.records.outbox.states import CHORDS_AHEAD_S, RowState

WRITTEN: Final = (
    f"SELECT operation_key, request, queue_id FROM receiver_outbox WHERE state <> '{RowState.DISCARDED}'"
    " ORDER BY created_at, operation_key LIMIT 100000"
)
WAITING: Final = (
    f"SELECT operation_key, request, queue_id FROM receiver_outbox WHERE state = '{RowState.WAITING}'"
    " ORDER BY created_at, due_at, operation_key LIMIT 100000"
)
WITH_AFTER: Final = (
    f"SELECT operation_key, queue_id FROM receiver_outbox WHERE state = '{RowState.BLOCKED}'"
    f" AND due_at < UTC_TIMESTAMP() + INTERVAL {CHORDS_AHEAD_S} SECOND LIMIT 100000"
)
"""The callback of a Celery chord is BLOCKED too, and the condition on `due_at` leaves it out; see CHORDS_AHEAD_S."""
DELETE_ALL: Final = {
    table: f"DELETE FROM {table}"
    for table in (
        "receiver_outbox",
        "receiver_bodies",
        "receiver_revocations",
        "receiver_results",
        "receiver_joins",
        "receiver_members",
        "receiver_receipts",
        "receiver_messages",
    )
}
