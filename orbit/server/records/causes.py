"""Why tasks have failed or need review, and whether a retry has replaced them.

Neither is stored with the task: the cause is in its last attempt, and a retry in the audit. So ending a task costs
nothing more.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec.structs import replace

from orbit.mysql.statement import Statement
from orbit.protocol.celery import continuation_in
from orbit.protocol.celery_names import CARRIERS, DJANGO_TASK_HANDLER, TASK_LABEL, name_of
from orbit.protocol.http.causes import TaskCause, TaskCauses
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json.values import format_time
from orbit.server.decide.cause import cause_of
from orbit.server.records import marker_sql
from orbit.server.records.hints import no_skip_scan
from orbit.server.records.tables import applications, attempts, audit, queues, tasks

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit.mysql.transaction import Transaction

STATES: Final = (TaskState.NEEDS_REVIEW, TaskState.FAILED)
COUNTED: Final = 10_000
"""So many of the newest tasks in each state are counted, so that the cost does not grow with the history."""
OPEN_COUNTED: Final = 500
"""A count of only the open ones among them ends here. The older ones move up as these are repaired."""
CAUSES: Final = 100
"""The most causes for each state."""

# A later error code, such as that of a person's decision, replaces the attempt's. MySQL cannot read every number that
# Orbit accepts, and a result with a cause is small, unless it also has the end of a Celery task.
_LAST_ATTEMPT: Final = (
    f"LEFT JOIN {attempts} AS a FORCE INDEX (uq_attempts_epoch)"
    " ON a.task_id = t.task_id AND a.epoch = t.attempt_count AND a.error_code = t.error_code"
)
_RESULT: Final = (
    f"IF((OCTET_LENGTH(a.result) < 65536 OR {marker_sql.has_end_tag('a.result')})"
    " AND JSON_VALID(a.result), a.result, NULL)"
)
# Only an earlier attempt can make a worker report a retry as a success, so few results are read.
_MAY_CONTINUE: Final = (
    f"IF(t.state = 'SUCCEEDED' AND t.attempt_count > 1 AND {marker_sql.has_end_tag('t.result')}"
    """ AND LOCATE('"continued":true', t.result), t.result, NULL)"""
)
_SAID: Final = "a.outcome, " + ", ".join(
    f"JSON_VALUE({_RESULT}, '$.{name}' RETURNING CHAR(256)) AS said_{name}" for name in ("exception", "line", "at")
)
_FACTS: Final = f"t.error_code, {_SAID}"
_RETRY: Final = f"FROM {audit} FORCE INDEX (ix_audit_object) WHERE object_id = t.task_id AND action = 'task.retry'"

OF_TASKS: Final = Statement(
    f"""
    SELECT t.task_id, (SELECT details->>'$.new_task_id' {_RETRY} ORDER BY audit_no DESC LIMIT 1),
        {_MAY_CONTINUE}, {_FACTS}
    FROM {tasks} AS t FORCE INDEX (PRIMARY) {_LAST_ATTEMPT} WHERE t.task_id IN (%s)
    """,
    ("task_ids",),
)
OF_ATTEMPTS: Final = Statement(
    f"SELECT a.epoch, a.error_code, {_SAID} FROM {attempts} AS a WHERE task_id = %s ORDER BY epoch DESC LIMIT %s",
    ("task_id", "count"),
)
TO_REVIEW: Final = Statement(
    f"""
    SELECT /*+ MAX_EXECUTION_TIME(2000) */ q.queue_id, SUM((SELECT 1 {_RETRY} LIMIT 1) IS NULL)
    FROM {queues} AS q JOIN {applications} AS a JOIN LATERAL (
        SELECT {no_skip_scan(tasks)} task_id FROM {tasks} FORCE INDEX (ix_tasks_listed)
        WHERE queue_id = q.queue_id AND application_id = a.application_id AND state = 'NEEDS_REVIEW'
        ORDER BY queue_id DESC, application_id DESC, state DESC, updated_at DESC LIMIT {COUNTED}
    ) AS t WHERE q.queue_id IN (%s) GROUP BY q.queue_id
    """,
    ("queue_ids",),
)
"""For some queues, how many of the tasks that need review no retry has replaced. It reads only the newest ones."""
_IN_STATE: Final = (
    f"FROM {tasks} AS t FORCE INDEX (ix_tasks_listed) WHERE queue_id = %s AND application_id = %s AND state = %s"
)
_NEWEST: Final = "ORDER BY queue_id DESC, application_id DESC, state DESC, updated_at DESC"
_STREAM: Final = ("queue_id", "application_id", "state")


def _by_cause(retried: str, condition: str, most: int, carriers: tuple[str, ...]) -> str:
    """A task of one of the `carriers` counts under the name in its label."""
    carried = f"JSON_VALUE(IF(handler IN {carriers}, labels, NULL), '$.{TASK_LABEL}' RETURNING CHAR(128))"
    return f"""
        SELECT /*+ MAX_EXECUTION_TIME(2000) */ COUNT(*), {retried}, MAX(t.updated_at), t.handler, t.carried, {_FACTS}
        FROM (
            SELECT task_id, handler, {carried} AS carried, attempt_count, error_code, updated_at
            {_IN_STATE} {condition} {_NEWEST} LIMIT {most}
        ) AS t {_LAST_ATTEMPT}
        GROUP BY t.handler, t.carried, t.error_code, a.outcome, said_exception, said_line, said_at
    """


COUNT: Final = Statement(_by_cause(f"SUM((SELECT 1 {_RETRY} LIMIT 1) IS NOT NULL)", "", COUNTED, CARRIERS), _STREAM)
"""Names tasks as --handler selects them."""
HORIZON: Final = Statement(f"SELECT updated_at {_IN_STATE} {_NEWEST} LIMIT 1 OFFSET {COUNTED - 1}", _STREAM)
COUNT_OPEN: Final = Statement(
    _by_cause(
        "0",
        f"AND updated_at >= %s AND (SELECT 1 {_RETRY} LIMIT 1) IS NULL",
        OPEN_COUNTED,
        (*CARRIERS, DJANGO_TASK_HANDLER),
    ),
    (*_STREAM, "since"),
)
"""Names tasks as the dashboard selects them, which also tells those of `django.tasks` apart."""


class Ending(NamedTuple):
    """What has become of one task. It has no `cause` without an error code. `retry` is the id of its newest retry.

    A success that only continues a task of Celery has the code that it stands for.
    """

    cause: str | None
    retry: str | None
    error_code: str | None


async def of_tasks(tx: Transaction, task_ids: Sequence[str]) -> dict[str, Ending]:
    """Return the cause and the retry of each of these tasks that exists."""
    rows = await tx.fetch(OF_TASKS, {"task_ids": task_ids}) if task_ids else []
    endings = {}
    for task_id, retry, result, own_code, *facts in rows:
        code = own_code or continuation_in(result or "")
        endings[task_id] = Ending(code and cause_of(code, *facts), retry, code)
    return endings


async def of_attempts(tx: Transaction, task_id: str, count: int) -> dict[int, str]:
    """Return the causes of a task's last `count` attempts by their number. One without an error code has none."""
    rows = await tx.fetch(OF_ATTEMPTS, {"task_id": task_id, "count": count})
    return {epoch: cause_of(code, *facts) for epoch, code, *facts in rows if code}


async def count(tx: Transaction, queue_id: str, application_id: str, *, only_open: bool = False) -> TaskCauses:
    """Count an application's tasks in a queue by state, handler and cause."""
    found = TaskCauses(causes=[], incomplete=[])
    for state in STATES:
        stream = {"queue_id": queue_id, "application_id": application_id, "state": state.value}
        rows, has_more = await (_open_rows if only_open else _all_rows)(tx, stream)
        groups = _groups_of(state, rows)
        found.causes.extend(sorted(groups, key=lambda group: (-group.open, group.handler, group.cause))[:CAUSES])
        if len(groups) > CAUSES or has_more:
            found.incomplete.append(state)
    return found


async def _all_rows(tx: Transaction, stream: Mapping[str, str]) -> tuple[list[tuple[Any, ...]], bool]:
    rows = await tx.fetch(COUNT, stream)
    return rows, sum(row[0] for row in rows) == COUNTED


async def _open_rows(tx: Transaction, stream: Mapping[str, str]) -> tuple[list[tuple[Any, ...]], bool]:
    horizon = await tx.fetch_one(HORIZON, stream)
    rows = await tx.fetch(COUNT_OPEN, {**stream, "since": horizon[0] if horizon else "1970-01-01"})
    return rows, horizon is not None or sum(row[0] for row in rows) == OPEN_COUNTED


def _groups_of(state: TaskState, rows: Sequence[tuple[Any, ...]]) -> list[TaskCause]:
    groups: dict[tuple[str, str], TaskCause] = {}
    for number, retried, newest, own, label, code, *facts in sorted(rows, key=lambda row: row[2]):
        carried = name_of(label) if label and own == DJANGO_TASK_HANDLER else label
        handler = carried if carried and name_of(carried) == carried else own  # a label can be any text
        cause, at = cause_of(code or state.value, *facts), format_time(newest)
        none = TaskCause(handler=handler, state=state, cause=cause, open=0, retried=0, newest_at=at)
        before = groups.get((handler, cause), none)
        groups[handler, cause] = replace(
            none,
            open=before.open + number - int(retried),
            retried=before.retried + int(retried),
            error_codes=sorted({*(before.error_codes or ()), *([code] if code else [])}),
        )
    return list(groups.values())
