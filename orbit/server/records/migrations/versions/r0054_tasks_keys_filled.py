"""Give each task its operation key, one page at a time.

Tasks from before the revision 0029 only have it in the receipt of their submission. A manual retry has no receipt, and
gets the key and the labels of the task with which its series began.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Any

from alembic import op

from orbit.server.records.layout import table_name

revision = "0054"
down_revision = "0053"

PAGE = 500

_TASKS = table_name("tasks")
_RECEIPT = (
    f"(SELECT o.operation_key FROM {table_name('operations')} AS o FORCE INDEX (ix_operations_resource)"
    " WHERE o.resource_id = t.task_id AND o.kind = 'tasks.submit' LIMIT 1)"
)


def upgrade() -> None:
    """Repeating this only changes what is left."""
    after = ""
    while rows := _run(
        f"SELECT task_id, retry_of FROM {_TASKS} FORCE INDEX (ix_tasks_key)"
        " WHERE operation_key IS NULL AND task_id > %s ORDER BY task_id LIMIT %s",
        (after, PAGE),
    ).all():
        if submitted := tuple(task_id for task_id, retry_of in rows if retry_of is None):
            _run(
                f"UPDATE {_TASKS} AS t FORCE INDEX (PRIMARY) SET operation_key = {_RECEIPT}"
                " WHERE task_id IN %s AND operation_key IS NULL",
                (submitted,),
            )
            _run("COMMIT")
        for task_id, retry_of in rows:
            if retry_of is not None:
                _fill_retry(task_id, retry_of)
        after = rows[-1].task_id


def _fill_retry(task_id: str, earlier_id: str | None) -> None:
    """The task stays without a key if retention has removed the one that had it."""
    read = f"SELECT retry_of, COALESCE(operation_key, {_RECEIPT}), labels FROM {_TASKS} AS t WHERE task_id = %s"
    while earlier := _run(read, (earlier_id,)).first():
        earlier_id, key, labels = earlier
        if key is not None:
            _run(f"UPDATE {_TASKS} SET operation_key = %s, labels = %s WHERE task_id = %s", (key, labels, task_id))
            _run("COMMIT")
            return


def _run(statement: str, values: tuple[Any, ...] | None = None) -> Any:
    return op.get_bind().exec_driver_sql(statement, values)
