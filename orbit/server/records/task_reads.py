"""The SQL that reads tasks for callers, without locks. Only `ledger` changes them."""

from typing import Any, Final

from sqlalchemy import ColumnElement, bindparam, func, literal_column, select

from orbit.mysql.statement import compile_statement, same
from orbit.server.records.tables import tasks

_T: Final = tasks.c
COLUMNS: Final = _T.keys()


def after(time: ColumnElement[Any]) -> ColumnElement[bool]:
    """Return the condition for tasks after `at` and `task_id`. In this form, MySQL starts exactly there in an index."""
    return (time > bindparam("at")) | ((time == bindparam("at")) & (_T.task_id > bindparam("task_id")))


TASK: Final = compile_statement(select(tasks).where(tasks.c.task_id == bindparam("task_id")))
_WITHOUT_DOCUMENTS: Final = [column for column in tasks.c if column.name not in {"payload", "result"}]
OUTLINE: Final = [column.name for column in _WITHOUT_DOCUMENTS]
OUTLINES: Final = compile_statement(
    select(*_WITHOUT_DOCUMENTS).where(tasks.c.task_id.in_(bindparam("task_ids", expanding=True)))
)
_MANY: Final = (
    same(tasks, "namespace_id", "application_id"),
    tasks.c.task_id.in_(bindparam("task_ids", expanding=True)),
)
TASKS: Final = compile_statement(select(tasks).where(*_MANY))
SIZES: Final = compile_statement(
    select(
        tasks.c.task_id,
        func.octet_length(tasks.c.payload) + func.coalesce(func.octet_length(tasks.c.result), literal_column("0")),
    ).where(*_MANY)
)
LIST: Final = compile_statement(
    select(*_WITHOUT_DOCUMENTS)
    .with_hint(tasks, "FORCE INDEX (ix_tasks_listed)", "mysql")
    .where(
        _T.queue_id == bindparam("queue_id"),
        _T.application_id == bindparam("application_id"),
        _T.state == bindparam("state"),
        after(_T.updated_at),
    )
    .order_by(_T.updated_at, _T.task_id)
    .limit(bindparam("page"))
)
"""Read one page of the tasks of a queue and an application in one state."""
BY_KEY: Final = compile_statement(
    select(*_WITHOUT_DOCUMENTS)
    .with_hint(tasks, "FORCE INDEX (ix_tasks_key)", "mysql")
    .where(
        same(tasks, "operation_key", "namespace_id", "queue_id", "application_id"),
        _T.state.in_(bindparam("states", expanding=True)),
        after(_T.created_at),
    )
    .order_by(_T.created_at, _T.task_id)
    .limit(bindparam("page"))
)
"""Read one page of the tasks of a queue and an application with one key."""
