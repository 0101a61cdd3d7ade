"""The SQL for worker instances: their sessions, and what they hold."""

from __future__ import annotations

from typing import Any, Final

from sqlalchemy import ColumnElement, Table, and_, bindparam, func, insert, literal_column, or_, select, update

from orbit.mysql.statement import compile_statement
from orbit.server.records.attempts import NOW, OPEN
from orbit.server.records.credentials import VALID
from orbit.server.records.tables import attempts, credentials, queues, tasks, worker_instances

_I: Final = worker_instances.c

REGISTRATION: Final = compile_statement(
    select(NOW, _I.secret_sha256, _I.credential_id, _I.registration_sha256, _I.revision, _I.drain)
    .where(_I.instance_id == bindparam("instance_id"))
    .with_for_update()
)
CLOCK: Final = compile_statement(select(NOW))
_DESCRIPTION: Final = ("name", "host", "pid", "queue_names", "key_ids")
REGISTER: Final = compile_statement(
    insert(worker_instances).values(
        {column.name: bindparam(column.name) for column in _I if column.name not in _DESCRIPTION}
    )
)
BEGIN_SESSION: Final = compile_statement(
    update(worker_instances)
    .where(_I.instance_id == bindparam("the_instance_id"))
    .values(
        revision=bindparam("revision"),
        credential_id=bindparam("credential_id"),
        session_until=bindparam("session_until"),
        node=bindparam("node"),
        sequence=literal_column("0"),
        capacity=literal_column("0"),
        updated_at=bindparam("now"),
    )
)
ANNOUNCE: Final = compile_statement(
    update(worker_instances)
    .where(_I.instance_id == bindparam("the_instance_id"))
    .values(
        sequence=bindparam("sequence"),
        capacity=bindparam("capacity"),
        drain=bindparam("drain"),
        session_until=bindparam("session_until"),
        updated_at=bindparam("now"),
    )
)
DESCRIBE: Final = compile_statement(
    update(worker_instances)
    .where(_I.instance_id == bindparam("the_instance_id"))
    .values({name: bindparam(name) for name in _DESCRIPTION})
)
NAME: Final = compile_statement(select(_I.name).where(_I.instance_id == bindparam("instance_id")))


_HELD: Final = (
    select(func.json_objectagg(attempts.c.attempt_id, attempts.c.state))
    .where(attempts.c.instance_id == _I.instance_id, OPEN)
    .correlate(worker_instances)
    .scalar_subquery()
)
_TO_END: Final = (
    select(func.count())
    .select_from(attempts)
    .join(tasks, tasks.c.task_id == attempts.c.task_id)
    .where(attempts.c.instance_id == _I.instance_id, OPEN, tasks.c.cancel_requested_at.is_not(None))
    .correlate(worker_instances)
    .scalar_subquery()
)


def _joined(table: Table, key: str, value: ColumnElement[Any]) -> ColumnElement[Any]:
    """Read the instance's row of another table in a subquery, which a lock on the instance leaves free."""
    return select(value).where(table.c[key] == _I[key]).correlate(worker_instances).scalar_subquery()


_WORKER_STATE: Final = (
    select(
        _I.instance_id,
        _I.revision,
        and_(
            _I.session_until > NOW,
            _joined(credentials, "credential_id", VALID),
            _joined(queues, "queue_id", ~queues.c.paused),
        ),
        _I.capacity,
        _I.drain,
        _HELD,
        _joined(queues, "queue_id", or_(queues.c.concurrency_limit.is_not(None), queues.c.start_limit.is_not(None))),
        _joined(queues, "queue_id", queues.c.paused_names),
    )
    .with_hint(worker_instances, "FORCE INDEX (PRIMARY)", "mysql")
    .where(_I.instance_id.in_(bindparam("instance_ids", expanding=True)))
)
LOOK: Final = compile_statement(_WORKER_STATE.add_columns(_TO_END))
LOCK: Final = compile_statement(_WORKER_STATE.with_for_update())
"""MySQL reads the row when it has the lock, but the attempts as they were when the statement began. There are no new
ones in between: a session makes one claim at a time, and its hello has waited for the claims of earlier sessions."""
LOCK_FREE: Final = compile_statement(_WORKER_STATE.with_for_update(skip_locked=True))
_ASKED_TO_END: Final = select(
    attempts.c.task_id, attempts.c.attempt_id, attempts.c.epoch, tasks.c.cancel_requested_at
).join_from(attempts, tasks, attempts.c.task_id == tasks.c.task_id)
CANCELLATIONS: Final = compile_statement(
    _ASKED_TO_END.where(
        attempts.c.instance_id == bindparam("instance_id"), OPEN, tasks.c.cancel_requested_at.is_not(None)
    )
)
ENDED: Final = compile_statement(
    _ASKED_TO_END.where(
        attempts.c.attempt_id.in_(bindparam("attempt_ids", expanding=True)),
        attempts.c.instance_id == bindparam("instance_id"),
        attempts.c.state == literal_column("'ENDED'"),
    )
)
