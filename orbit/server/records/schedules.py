"""The SQL for schedules."""

from typing import Any, Final

from sqlalchemy import bindparam, delete, func, literal_column, select, update

from orbit.mysql.rows import InsertRows, UpdateRows
from orbit.mysql.statement import bound, compile_statement, same
from orbit.server.records.attempts import NOW
from orbit.server.records.tables import queues, schedules, tasks

_S: Final = schedules.c
COLUMNS: Final = _S.keys()
SUMMARY: Final = [name for name in COLUMNS if name != "template"]

CLOCK: Final = compile_statement(select(NOW))
INSERT: Final = InsertRows(schedules, COLUMNS)
UPDATE: Final = UpdateRows(schedules, "schedule_id", COLUMNS[1:])
DELETE: Final = compile_statement(delete(schedules).where(same(schedules, "schedule_id")))
COUNT: Final = compile_statement(select(func.count()).where(same(schedules, "queue_id")))
_NAMED: Final = select(schedules).where(same(schedules, "queue_id", "name", "application_id"))
READ: Final = compile_statement(_NAMED)
LOCK: Final = compile_statement(_NAMED.with_for_update())
_PAGE: Final = (
    select(*(_S[name] for name in SUMMARY))
    .with_hint(schedules, "FORCE INDEX (uq_schedules_name)", "mysql")
    .where(same(schedules, "queue_id"), _S.name > bindparam("after"))
    .order_by(_S.name)
    .limit(bindparam("page"))
)
OF_QUEUE: Final = compile_statement(_PAGE)
LIST: Final = compile_statement(_PAGE.where(same(schedules, "application_id")))

SOON: Final[Any] = (
    select(_S.schedule_id, _S.queue_id, _S.template_bytes, _S.due_at, NOW)
    .with_hint(schedules, "FORCE INDEX (ix_schedules_due)", "mysql")
    .where(_S.due_at <= literal_column("UTC_TIMESTAMP(6) + INTERVAL 2 SECOND"))
    .order_by(_S.due_at)
)
"""The schedules that can be due before the poller's next query."""
UPCOMING: Final = compile_statement(
    SOON.where(_S.queue_id.not_in(bindparam("left_out", expanding=True))).limit(bindparam("page"))
)
TRY_QUEUE: Final = compile_statement(
    select(queues.c.queue_id).where(same(queues, "queue_id")).with_for_update(read=True, skip_locked=True)
)
"""Take the lock that a ledger needs, or return no row. OceanBase waits for it, because every ledger blocks it there."""
LOCK_FREE: Final = compile_statement(
    select(schedules)
    .with_hint(schedules, "FORCE INDEX (PRIMARY)", "mysql")
    .where(_S.schedule_id.in_(bindparam("schedule_ids", expanding=True)), _S.due_at <= NOW)
    .with_for_update(skip_locked=True)
)
TASK_STATES: Final = compile_statement(
    select(tasks.c.task_id, tasks.c.state, tasks.c.created_at)
    .with_hint(tasks, "FORCE INDEX (PRIMARY)", "mysql")
    .where(tasks.c.task_id.in_(bindparam("task_ids", expanding=True)))
)
"""Not a part of LOCK_FREE, whose snapshot could be older than the task that a locked row names."""
OCCURRENCES: Final = compile_statement(
    select(tasks.c.operation_key, tasks.c.application_id, tasks.c.handler, tasks.c.task_id)
    .with_hint(tasks, "FORCE INDEX (ix_tasks_key)", "mysql")
    .where(tasks.c.operation_key.in_(bindparam("keys", expanding=True)), same(tasks, "queue_id"))
    .where(tasks.c.retry_of.is_(None))
)
"""The tasks with the keys of these occurrences. Whoever writes one holds the lock of its schedule."""
PAYLOAD: Final = compile_statement(select(tasks.c.payload).where(same(tasks, "task_id")))
POSTPONE: Final = compile_statement(
    update(schedules)
    .where(_S.schedule_id == bindparam("id"), _S.due_at <= NOW)
    .values(due_at=literal_column("UTC_TIMESTAMP(6) + INTERVAL 30 SECOND"), **bound(schedules, "last_error"))
)
