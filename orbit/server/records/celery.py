"""Find tasks by Celery's id, and read their names in Celery. The server ends a search after two seconds."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.statement import Statement
from orbit.protocol.celery import ANNOUNCEMENTS, ID_LABEL, PAYLOAD_VERSION, hides_name, is_hashed
from orbit.protocol.json import strict
from orbit.server.records.columns import label_id_hash
from orbit.server.records.tables import attempts, tasks

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from orbit.mysql.transaction import Transaction

FOUND_MOST: Final = 1000
WITHOUT_INDEX: Final = 20_000
"""Where the index is missing, and on OceanBase, only so many of the newest tasks are searched."""

_IS_CELERY: Final = f"payload_version = '{PAYLOAD_VERSION}'"
_VERSION_IF_INDEXED: Final = Statement(
    "SELECT VERSION() FROM information_schema.statistics"
    f" WHERE table_schema = DATABASE() AND table_name = '{tasks}' AND index_name = 'ix_tasks_label_id' LIMIT 1"
)


def _search(source: str) -> Statement:
    return Statement(
        f"""
        SELECT /*+ MAX_EXECUTION_TIME(2000) */ task_id, handler, queue_id, application_id FROM {source}
        WHERE {label_id_hash("labels")} = {label_id_hash("%s")} AND LOCATE(%s, labels) > 0 AND {_IS_CELERY}
            AND queue_id = COALESCE(%s, queue_id) AND application_id = COALESCE(%s, application_id)
        ORDER BY created_at DESC, task_id DESC LIMIT {FOUND_MOST}
        """,
        ("member", "member", "member", "queue_id", "application_id"),
    )


BY_INDEX: Final = _search(f"{tasks} FORCE INDEX (ix_tasks_label_id)")
_AMONG_NEWEST: Final = _search(
    "(SELECT task_id, handler, queue_id, application_id, payload_version, labels, created_at"
    f" FROM {tasks} ORDER BY task_id DESC LIMIT {WITHOUT_INDEX}) AS newest"
)
RUNS: Final = Statement(
    f"""
    SELECT task_id, state FROM (
        SELECT task_id, state, created_at FROM {tasks} FORCE INDEX (ix_tasks_label_id)
        WHERE {label_id_hash("labels")} = {label_id_hash("%s")} AND LOCATE(%s, labels) > 0 AND {_IS_CELERY}
            AND queue_id = %s AND application_id = %s AND handler NOT IN {tuple(sorted(ANNOUNCEMENTS))}
        ORDER BY task_id DESC LIMIT {FOUND_MOST}
    ) AS newest ORDER BY created_at, task_id
    """,
    ("member", "member", "member", "queue_id", "application_id"),
)
PAYLOAD: Final = Statement(f"SELECT payload FROM {tasks} WHERE task_id = %s", ("task_id",))
LAST_EXCEPTION: Final = Statement(
    f"""
    SELECT task_id, result FROM {attempts} JOIN (
        SELECT attempt_id FROM {attempts} FORCE INDEX (uq_attempts_epoch)
        WHERE task_id IN (%s) AND error_code IS NOT NULL AND LOCATE('"exception":', result) > 0
        ORDER BY leased_at DESC LIMIT 1
    ) AS found USING (attempt_id)
    """,
    ("task_ids",),
)

_NAME: Final = "JSON_VALUE(IF(JSON_VALID(payload), payload, NULL), '$.headers.task' RETURNING CHAR(256))"
_NAMES: Final = Statement(f"SELECT task_id, {_NAME} FROM {tasks} WHERE task_id IN (%s) AND {_IS_CELERY}", ("task_ids",))
_NAME_OF_HANDLER: Final = Statement(
    f"SELECT {_NAME} FROM {tasks} FORCE INDEX (ix_tasks_turn)"
    f" WHERE queue_id = %s AND handler = %s AND handler_version = 'v1' AND {_IS_CELERY} LIMIT 1",
    ("queue_id", "handler"),
)


class Found(NamedTuple):
    """A task with the id that was searched."""

    task_id: str
    handler: str
    queue_id: str
    application_id: str


async def find(
    tx: Transaction, celery_id: str, queue_id: str | None = None, application_id: str | None = None
) -> list[Found]:
    """Return the tasks with this id, newest first. Without a queue and an application, those of all are searched."""
    statement = BY_INDEX if await _is_indexed(tx) else _AMONG_NEWEST
    given = {"member": _member(celery_id), "queue_id": queue_id, "application_id": application_id}
    return [Found(*row) for row in await tx.fetch(statement, given)]


async def runs(tx: Transaction, queue_id: str, ids: Sequence[tuple[str, str]]) -> list[list[tuple[str, str]]]:
    """For each pair of an application's id and Celery's, return the ids and states of its newest tasks, oldest first.

    Without the index, nothing is found, because each id would take a search of its own.
    """
    if not await _is_indexed(tx):
        return []
    asked = [
        (RUNS, {"member": _member(celery_id), "queue_id": queue_id, "application_id": application_id})
        for application_id, celery_id in ids
    ]
    return [answer.rows for answer in await tx.together(*asked)]


async def _is_indexed(tx: Transaction) -> bool:
    version = await tx.fetch_one(_VERSION_IF_INDEXED)
    # OceanBase does not match the expression with its index, and would read all tasks.
    return version is not None and not is_oceanbase(version[0])


def _member(celery_id: str) -> str:
    return strict.canonical({ID_LABEL: celery_id}).decode()[1:-1]


async def names_of_tasks(tx: Transaction, handlers: Mapping[str, str]) -> dict[str, str]:
    """For handlers by the ids of their tasks, return the names that the application has given these tasks."""
    task_ids = [task_id for task_id, handler in handlers.items() if hides_name(handler)]
    rows = await tx.fetch(_NAMES, {"task_ids": task_ids}) if task_ids else []
    return {**handlers, **{task_id: name for task_id, name in rows if name}}


async def names_of_handlers(tx: Transaction, handlers: Iterable[tuple[str, str]]) -> dict[str, str]:
    """For pairs of a queue's id and a handler, return the real names of the hashed handlers that still have a task."""
    names: dict[str, str] = {}
    for queue_id, handler in handlers:
        if is_hashed(handler) and handler not in names:
            row = await tx.fetch_one(_NAME_OF_HANDLER, {"queue_id": queue_id, "handler": handler})
            if row is not None and row[0]:
                names[handler] = row[0]
    return names
