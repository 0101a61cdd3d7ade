"""The SQL for the receipts of operation keys."""

from typing import Final

from sqlalchemy import bindparam, delete, select

from orbit.mysql.rows import InsertRows
from orbit.mysql.statement import compile_statement, same
from orbit.server.records.tables import operations

_KEY: Final = ("namespace_id", "application_id", "kind", "operation_key")
INSERT: Final = InsertRows(operations, (*_KEY, "content_sha256", "resource_id"), {"created_at": "UTC_TIMESTAMP(6)"})
RECEIPT: Final = compile_statement(
    select(operations.c.content_sha256, operations.c.resource_id).where(same(operations, *_KEY))
)
REMOVE: Final = compile_statement(
    delete(operations).where(
        same(operations, *_KEY[:-1]), operations.c.operation_key.in_(bindparam("keys", expanding=True))
    )
)
KNOWN: Final = compile_statement(
    select(operations.c.operation_key, operations.c.content_sha256, operations.c.resource_id)
    # Without the hint, MySQL reads the whole of a small table and meets receipts that others are writing.
    .with_hint(operations, "FORCE INDEX (PRIMARY)", "mysql")
    .where(same(operations, *_KEY[:-1]), operations.c.operation_key.in_(bindparam("keys", expanding=True)))
    .with_for_update(read=True, nowait=True)
)
