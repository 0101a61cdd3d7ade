"""Find, count and delete the receipts of a task's history, for retention and the dashboard.

A history is identified by the idempotency key of its first task, which a receipt has as `task_key`, while `task_id` is
the task in Orbit that wrote it. An operator's retry has that key too. But a Celery task that is retried or sent again
has a *successor* with a new key, which we compute (a *derived* key). Its message in the outbox names the first key as
its `lineage`.

A history can have any number of receipts, so no query may read them all. A query reads a page of at most PAGE_SIZE
rows, and groups them by task or key. The next page begins `$after` the last task or key, and skips its remaining
receipts, because one is enough to know that it has any.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from receiver.core.records.access import sql
from receiver.core.records.holds import IN_OUTBOX, PAGE_SIZE, RECEIPTS_BY_KEY, RECEIPTS_BY_TASK
from receiver.receipts.records.receipts import IS_RECEIPT

if TYPE_CHECKING:
    from datetime import datetime


WRITERS: Final = sql(
    "SELECT task_id, task_key, COUNT(celery_id) > 0, MAX(written_at) FROM (SELECT task_id, task_key, celery_id,"
    f" written_at {RECEIPTS_BY_TASK} AND task_id > $after AND task_id < $before_id"
    f" ORDER BY task_id LIMIT {PAGE_SIZE}) AS page GROUP BY task_id, task_key ORDER BY task_id"
)
"""A task's id begins with its creation time, so the oldest come first, and `$before_id` leaves out those that are too
young for retention.
"""
COUNT: Final = sql(
    f"SELECT COUNT(*) FROM (SELECT 1 {RECEIPTS_BY_KEY} AND task_key = $task_key AND {IS_RECEIPT} LIMIT $most)"
    " AS counted"
)
COUNT_WITH_ATTEMPT: Final = sql(
    f"SELECT COUNT(*), COUNT(IF(attempt_id = $attempt_id, 1, NULL)) {RECEIPTS_BY_KEY} AND task_key = $task_key"
    f" AND {IS_RECEIPT}"
)
"""The one query that reads a whole history. Only a replay needs it, for a result that the database lacks."""
SIZES: Final = sql(
    f"SELECT task_key, queue_id, step, task_id, COALESCE(LENGTH(value), 0) {RECEIPTS_BY_TASK}"
    f" AND task_id IN ($task_ids) ORDER BY task_id LIMIT {PAGE_SIZE}"
)
DELETE: Final = sql(
    "DELETE FROM receiver_receipts"
    " WHERE task_key = $task_key AND queue_id = $queue_id AND step = $step AND task_id = $task_id"
)
"""`task_id` is not in the primary key, but is compared too. Otherwise, a slow process could delete the receipt of a new
task that has used the same key since SIZES was read.
"""

KEYS_LIKE: Final = sql(
    f"SELECT operation_key {IN_OUTBOX} AND operation_key LIKE $pattern AND operation_key > $after"
    " ORDER BY operation_key LIMIT $most"
)


class ReceiptWriter(NamedTuple):
    """A task that has written receipts, as a row of WRITERS. `written_at` is the time of one of them."""

    task_id: str
    task_key: str
    is_celery: bool
    written_at: datetime
