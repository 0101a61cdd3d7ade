"""Search the tasks of a caller as people see them: each with its call, and with what has become of its result."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET
from msgspec.structs import replace

from orbit.protocol import celery
from orbit.protocol.celery_names import TASK_LABEL
from orbit.protocol.http.search import FoundTask, FoundTasks, ResultDelivery
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time, parse_time
from orbit.server.records import celery as celery_sql
from orbit.server.records import figures, task_reads
from orbit.server.records import search as sql
from orbit.server.services.access import not_found, reach
from orbit.server.services.responses import named, shown
from orbit.server.services.tasks.listing import cursor_of, parse_cursor, summaries

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.celery import CeleryCall
    from orbit.protocol.http.search import SearchTasks, TaskFigures
    from orbit.protocol.http.tasks import TaskSummary
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

ARGUMENTS_LENGTH: Final = 200
_EARLIEST: Final = datetime.fromisoformat("1970-01-01")
_LATEST: Final = datetime.fromisoformat("8000-01-01")
_AFTER_ALL_IDS: Final = "g"


async def get_figures(platform: Platform, caller: Caller) -> TaskFigures:
    """Count the tasks on the caller's queue. Safe to cancel."""
    return await platform.read(lambda tx: figures.read(tx, caller.queue_id, caller.application_id))


async def search(platform: Platform, caller: Caller, request: SearchTasks) -> FoundTasks:
    """Return one page. Raises ApiError for a subscription of others, and InvalidValue. Safe to cancel."""
    values = _values_of(request, caller)

    async def work(tx: Transaction) -> FoundTasks:
        if (row := await tx.fetch_one(sql.OWNER, {"subscription_id": request.subscription_id})) is None:
            raise not_found("subscription")
        now, namespace_id, application_id, queue_id = row
        reach(caller, namespace_id=namespace_id, application_id=application_id, queue_id=queue_id, what="subscription")
        positions, last = first_page(await _find(tx, request, values | {"now": now}), request.limit)
        found = await _described(tx, caller, request.subscription_id, positions) if positions else []
        return FoundTasks(tasks=found, next=UNSET if last is None else cursor_of(*last))

    return await platform.read(work)


def first_page(parts: Sequence[sql.Found], limit: int) -> tuple[list[sql.Position], sql.Position | None]:
    """Merge what was found in several states. Return a page, and where the next one goes on. No I/O.

    Each part has up to `limit` + 1 tasks. The page ends at the nearest horizon, because a task behind it could have
    others before it that were not looked at.
    """
    horizon = max((part.horizon for part in parts if part.horizon is not None), default=None)
    merged = sorted(
        (position for part in parts for position in part.positions if horizon is None or position >= horizon),
        reverse=True,
    )
    return (merged[:limit], merged[limit - 1]) if len(merged) > limit else (merged, horizon)


def _values_of(request: SearchTasks, caller: Caller) -> dict[str, Any]:
    since, until = (
        default if text is UNSET else min(max(parse_time(text, name).replace(tzinfo=None), _EARLIEST), _LATEST)
        for name, text, default in (("since", request.since, _EARLIEST), ("until", request.until, _LATEST))
    )
    at, task_id = min(
        (until, _AFTER_ALL_IDS), parse_cursor(request.after) if request.after else (until, _AFTER_ALL_IDS)
    )
    label = None if request.task_label is UNSET else strict.canonical({TASK_LABEL: request.task_label}).decode()[1:-1]
    return {
        "queue_id": caller.queue_id,
        "application_id": caller.application_id,
        "subscription_id": request.subscription_id,
        "states": [state.value for state in dict.fromkeys(request.states or TaskState)],
        "delayed": None if request.delayed is UNSET else request.delayed,
        "only_cause": request.only_cause or None,
        "announcements": request.announcements,
        "any_handler": not request.handlers,
        "handlers": request.handlers or [""],
        "any_version": not request.handler_versions,
        "versions": request.handler_versions or [""],
        "label": label,
        "since": since,
        "at": at,
        "task_id": task_id,
        "page": request.limit + 1,
    }


async def _find(tx: Transaction, request: SearchTasks, values: dict[str, Any]) -> list[sql.Found]:
    if request.task_ids:
        return [await sql.among(tx, request.task_ids, values, any_run=True)]
    if request.unstored:
        return [await sql.unstored(tx, values)]
    return [await sql.in_state(tx, state, values) for state in values["states"]]


async def _described(
    tx: Transaction, caller: Caller, subscription_id: str, positions: Sequence[sql.Position]
) -> list[FoundTask]:
    """A task that has changed meanwhile keeps its position, so that a page neither repeats nor skips others."""
    task_ids = [position.task_id for position in positions]
    rows = named(task_reads.OUTLINE, await tx.fetch(task_reads.OUTLINES, {"task_ids": task_ids}))
    tasks = {task.task_id: task for task in await summaries(tx, rows)}
    available = {row["task_id"]: format_time(row["available_at"]) for row in rows}
    concurrency_keys = {row["task_id"]: row["concurrency_key"] for row in rows}
    sent = await tx.fetch(sql.DELIVERIES, {"task_ids": task_ids, "subscription_id": subscription_id})
    deliveries = {row["task_id"]: shown(ResultDelivery, row) for row in named(sql.DELIVERY_COLUMNS, sent)}
    calls = await _calls(tx, task_ids)
    runs = await _runs(tx, caller, [task for task in tasks.values() if _needs_runs(task, calls.get(task.task_id))])
    first_calls = await _calls(tx, [ids[0] for ids in runs.values()])
    for task_id, ids in runs.items():
        if calls[task_id].retries and ids[0] in first_calls:
            calls[task_id] = celery.with_arguments_of(first_calls[ids[0]], calls[task_id])
    return [
        FoundTask(
            task=tasks[task_id],
            position=cursor_of(at, task_id),
            available_at=available[task_id],
            call=calls.get(task_id, UNSET),
            replaced=_is_ignored(tasks[task_id]) and runs.get(task_id, [task_id])[-1] != task_id,
            delivery=deliveries.get(task_id, UNSET),
            concurrency_key=concurrency_keys[task_id] or UNSET,
        )
        for at, task_id in positions
        if task_id in tasks
    ]


def _is_ignored(task: TaskSummary) -> bool:
    """Celery's `replace` ends a task in the same way as `Ignore` does."""
    return celery.status_of(task.state, task.error_code or task.cause) == "IGNORED"


def _needs_runs(task: TaskSummary, call: CeleryCall | None) -> bool:
    return call is not None and celery.ID_LABEL in task.labels and (call.retries > 0 or _is_ignored(task))


async def _runs(tx: Transaction, caller: Caller, tasks: Sequence[TaskSummary]) -> dict[str, list[str]]:
    """Return the ids of all runs that share each task's id of Celery, oldest first, as far as they can be found."""
    asked = [(caller.application_id, task.labels[celery.ID_LABEL]) for task in tasks]
    found = await celery_sql.runs(tx, caller.queue_id, asked) if asked else []
    return {task.task_id: [task_id for task_id, _ in runs] for task, runs in zip(tasks, found, strict=False) if runs}


async def _calls(tx: Transaction, task_ids: Sequence[str]) -> dict[str, CeleryCall]:
    rows = await tx.fetch(sql.MESSAGES, {"task_ids": task_ids}) if task_ids else []
    return {task_id: _shortened(celery.call_in(message.decode())) for task_id, message in rows}


def _shortened(call: CeleryCall) -> CeleryCall:
    texts = {"argsrepr": call.argsrepr, "kwargsrepr": call.kwargsrepr}
    cut = {name: f"{text[:ARGUMENTS_LENGTH]}…" for name, text in texts.items() if len(text) > ARGUMENTS_LENGTH}
    return replace(call, **cut)
