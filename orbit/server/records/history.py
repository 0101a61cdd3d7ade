"""The SQL that reads a task's past: its attempts, their late reports, and its events."""

from typing import Final

from sqlalchemy import ColumnClause, and_, bindparam, func, literal_column, select

from orbit.mysql.statement import compile_statement
from orbit.server.records.tables import attempts, events, evidence, worker_instances

_A: Final = attempts.c
_E: Final = evidence.c
_ZERO: Final[ColumnClause[int]] = literal_column("0")
_FRAME: Final[ColumnClause[int]] = literal_column("300")
"""The size of a late report in a page in bytes, without its result."""

PLACE: Final = compile_statement(
    select(_A.epoch).where(_A.attempt_id == bindparam("attempt_id"), _A.task_id == bindparam("task_id"))
)
SIZES: Final = compile_statement(
    select(
        _A.attempt_id,
        func.coalesce(func.octet_length(_A.result), _ZERO)
        + select(func.coalesce(func.sum(func.coalesce(func.octet_length(_E.result), _ZERO) + _FRAME), _ZERO))
        .where(_E.attempt_id == _A.attempt_id)
        .scalar_subquery(),
    )
    .where(_A.task_id == bindparam("task_id"), _A.epoch > bindparam("after"))
    .order_by(_A.epoch)
    .limit(bindparam("page"))
)
_WORKER: Final = (
    select(worker_instances.c.name).where(worker_instances.c.instance_id == _A.instance_id).scalar_subquery()
)
ATTEMPT_COLUMNS: Final = (*_A.keys(), "worker")
ATTEMPTS: Final = compile_statement(
    select(attempts, _WORKER).where(_A.attempt_id.in_(bindparam("attempt_ids", expanding=True))).order_by(_A.epoch)
)
_ARRIVED: Final = (
    select(
        _E.attempt_id,
        _E.message_id,
        func.row_number().over(partition_by=_E.attempt_id, order_by=(_E.received_at, _E.message_id)).label("place"),
        func.count().over(partition_by=_E.attempt_id).label("total"),
    )
    .where(_E.attempt_id.in_(bindparam("attempt_ids", expanding=True)))
    .subquery("arrived")
)
EVIDENCE_COLUMNS: Final = (*_E.keys(), "total")
EVIDENCE: Final = compile_statement(
    select(evidence, _ARRIVED.c.total)
    .join_from(_ARRIVED, evidence, and_(_E.attempt_id == _ARRIVED.c.attempt_id, _E.message_id == _ARRIVED.c.message_id))
    .where(_ARRIVED.c.place <= bindparam("shown"))
    .order_by(_ARRIVED.c.place)
)
"""The first late reports of each attempt, and their total number."""
EVENTS: Final = compile_statement(
    select(events.c.task_version, events.c.event)
    .where(events.c.task_id == bindparam("task_id"), events.c.task_version > bindparam("after"))
    .order_by(events.c.task_version)
    .limit(bindparam("page"))
)
