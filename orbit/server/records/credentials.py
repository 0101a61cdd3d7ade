"""The SQL for credentials."""

from typing import Final

from sqlalchemy import bindparam, func, insert, or_, select, update

from orbit.mysql.statement import bound, compile_statement, compile_whole
from orbit.server.records.tables import applications, credentials, namespaces, queues

_C: Final = credentials.c

VALID: Final = or_(_C.revoked_at.is_(None), _C.revoked_at > func.utc_timestamp(6))
"""The credential was not revoked yet."""

BY_TOKEN: Final = compile_statement(
    select(_C.token_sha256, _C.credential_id, _C.application_id, _C.namespace_id, _C.queue_id, _C.permissions).where(
        _C.token_sha256.in_(bindparam("digests", expanding=True)), VALID
    )
)
INSERT: Final = compile_statement(
    insert(credentials).values(
        **bound(
            credentials, "credential_id", "application_id", "namespace_id", "queue_id", "token_sha256", "permissions"
        ),
        created_at=func.utc_timestamp(6),
        revoked_at=None,
    )
)
LOCK: Final = compile_statement(
    select(func.utc_timestamp(6), _C.revoked_at, _C.application_id, _C.namespace_id, _C.queue_id, _C.permissions)
    .where(_C.credential_id == bindparam("credential_id"))
    .with_for_update()
)
REVOKE: Final = compile_statement(
    update(credentials)
    .where(_C.credential_id == bindparam("the_credential_id"))
    .values(revoked_at=bindparam("revoked_at"))
)
_SHOWN: Final = (
    select(
        _C.credential_id,
        applications.c.name.label("application"),
        namespaces.c.name.label("namespace"),
        queues.c.environment,
        queues.c.name.label("queue"),
        _C.queue_id,
        _C.permissions,
        _C.created_at,
        _C.revoked_at,
        func.utc_timestamp(6).label("now"),
    )
    .join_from(credentials, applications, _C.application_id == applications.c.application_id)
    .join(namespaces, _C.namespace_id == namespaces.c.namespace_id)
    .join(queues, _C.queue_id == queues.c.queue_id)
)
ALL: Final = compile_whole(_SHOWN)
ALL_VALID: Final = compile_whole(_SHOWN.where(VALID))
ONE: Final = compile_statement(_SHOWN.where(_C.credential_id == bindparam("credential_id")))
COLUMNS: Final = _SHOWN.selected_columns.keys()
