"""The SQL for the audit of manual changes."""

from typing import Final

from sqlalchemy import bindparam, func, insert, literal_column, select

from orbit.mysql.statement import bound, compile_statement
from orbit.server.records.tables import audit

NOTE: Final = compile_statement(
    insert(audit).values(
        **bound(audit, "namespace_id", "queue_id", "actor", "action", "object_id", "details", "evidence"),
        at=func.utc_timestamp(6),
    )
)
CREATION: Final = compile_statement(
    select(audit.c.details)
    .where(audit.c.object_id == bindparam("credential_id"), audit.c.action == literal_column("'credential.create'"))
    .order_by(audit.c.audit_no)
    .limit(literal_column("1"))
)
"""It reads `ix_audit_object`."""
COLUMNS: Final = audit.c.keys()
PAGE: Final = compile_statement(
    select(audit)
    .where(audit.c.object_id == bindparam("task_id"), audit.c.audit_no > bindparam("after"))
    .order_by(audit.c.audit_no)
    .limit(bindparam("page"))
)
