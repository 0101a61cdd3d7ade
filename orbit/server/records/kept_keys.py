"""The SQL for what stays of the operation keys of removed tasks."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Final, NamedTuple

from orbit.mysql.rows import InsertRows
from orbit.mysql.statement import Statement
from orbit.server.records.tables import kept_keys, operations, tasks


class KeptKey(NamedTuple):
    """A row of FIND."""

    key_digest: str
    payload_digest: str
    task_id: str
    succeeded: int


FIND: Final = Statement(
    f"SELECT {', '.join(KeptKey._fields)} FROM {kept_keys} FORCE INDEX (PRIMARY) WHERE key_digest IN (%s)", ("digests",)
)
RECEIPTS_WITH_TASKS: Final = Statement(
    "SELECT o.namespace_id, o.application_id, o.kind, o.operation_key, o.content_sha256, t.task_id, t.handler,"
    f" t.payload, t.labels, t.created_at FROM {operations} AS o FORCE INDEX (ix_operations_resource)"
    f" STRAIGHT_JOIN {tasks} AS t FORCE INDEX (PRIMARY) ON t.task_id = o.resource_id"
    " WHERE o.resource_id IN (%s) AND o.kind IN (%s)",
    ("task_ids", "kinds"),
)
WITHOUT_RECEIPTS: Final = Statement(
    f"SELECT t.namespace_id, t.application_id, t.operation_key, t.task_id FROM {tasks} AS t FORCE INDEX (PRIMARY)"
    f" LEFT JOIN {operations} AS o FORCE INDEX (ix_operations_resource) ON o.resource_id = t.task_id"
    f" AND o.kind = %s WHERE t.task_id IN (%s) AND o.resource_id IS NULL",
    ("kind", "task_ids"),
)
"""Among tasks with the keys of occurrences, these are a schedule's own, because a backfill has a receipt."""
SPANS: Final = Statement(
    f"SELECT key_digest, first_submitted_at, submitted_at, task_id FROM {kept_keys} FORCE INDEX (PRIMARY)"
    " WHERE key_digest IN (%s)",
    ("digests",),
)
INSERT: Final = InsertRows(kept_keys, (*KeptKey._fields, "queue_id", "submitted_at"))
INSERT_SPANS: Final = InsertRows(kept_keys, (*KeptKey._fields, "queue_id", "submitted_at", "first_submitted_at"))
DELETE: Final = Statement(f"DELETE FROM {kept_keys} WHERE key_digest IN (%s)", ("digests",))

OF_QUEUE: Final = Statement(
    f"SELECT key_digest FROM {kept_keys} FORCE INDEX (PRIMARY) WHERE key_digest IN (%s) AND queue_id = %s",
    ("digests", "queue_id"),
)
PAGE: Final = Statement(
    f"SELECT key_digest, queue_id = %s AND submitted_at < %s FROM {kept_keys} FORCE INDEX (PRIMARY)"
    " WHERE key_digest > %s ORDER BY key_digest LIMIT %s",
    ("queue_id", "before", "after", "page"),
)
"""A page of all keys, and whether each is an old one of the queue. Keys are rarely forgotten, so an index by age would
not be worth its space."""
