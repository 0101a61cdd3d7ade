"""The dashboard's read-only views: the overview, the list of tasks, the workers and the schedules."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import DatabaseError
from orbit.page.charts import Bar, Chart, chart
from orbit.page.site import Content
from orbit.protocol.celery import is_hashed
from orbit.protocol.http.search import FOUND_MAX
from orbit.protocol.json.values import parse_time
from orbit.sdk import DeliveryState, ErrorCode, HTTPError, OrbitError
from receiver.celery.beat.status import BeatStore, beat_problems
from receiver.celery.records.beat.entries import MAX_ENTRIES
from receiver.core.explanations import explain_error
from receiver.core.observe.survey import run_survey
from receiver.core.observe.unanswered import Unanswered
from receiver.core.records.quarantine import MAX_DISCARDED_COUNTED
from receiver.core.setup import StartRefused
from receiver.core.setup.node import check_node
from receiver.core.setup.startup import DatabaseRefused
from receiver.core.setup.tables import check_tables
from receiver.dashboard.fields import format_cursors, link, parse_cursors, parse_filter, pick_conditions
from receiver.dashboard.request import Unavailable
from receiver.tracking.lists import read_page
from receiver.tracking.reader import QUERY_TIMEOUT_S, SHARED_HANDLERS, TaskReader
from receiver.tracking.state import Action
from receiver.tracking.summary import decide_verdict, read_summary

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from datetime import tzinfo

    from orbit.protocol.http.search import PeriodFigures
    from receiver.core.observe.backlog import Backlog
    from receiver.core.observe.survey import Survey
    from receiver.dashboard.request import Connections, PageRequest
    from receiver.tracking.summary import TasksOverview

PAGE_SIZE: Final = 50
LOSS_CHECK_TIMEOUT_S: Final = 3.0
"""A check for lost results that takes longer counts as unanswered."""
MAX_STORED_COUNTED: Final = 100_000
"""The overview renews itself, so it counts fewer stored results than `receiver status`."""


async def overview(connections: Connections, request: PageRequest) -> Content:
    """Show the one-sentence verdict, what needs an operator, the queues and the charts.

    The problems are also shown if the tasks cannot be read, because they usually say why.
    """
    surveyed, tasks = await asyncio.gather(_run_brief_survey(connections), _read_summary(connections))
    names = {"name": connections.settings.consumer_name, "others": surveyed.fields.get("other_receivers", [])}
    if isinstance(tasks, Unanswered):
        if not surveyed.all_problems:
            return Content(
                "message.html",
                {"title": "The tasks cannot be read", "text": tasks.reason},
                HTTPStatus.SERVICE_UNAVAILABLE,
            )
        verdict = decide_verdict(surveyed.all_problems, None)
        return Content(
            "overview.html", {"verdict": verdict, "receiver": names, "summary": None, "unread": tasks.reason}
        )
    reader, summary = tasks
    summary = summary.with_failed_results(surveyed.backlog)
    values = {
        "verdict": decide_verdict(surveyed.all_problems, summary, surveyed.warnings),
        "receiver": names,
        "summary": summary,
        "queues": reader.queues,
        "now": reader.now,
        "flows_waiting": surveyed.fields.get("flows_waiting", 0),
        "has_run_tasks": bool(
            reader.queues.workers
            or "newest_event_at" in surveyed.fields
            or any(period.succeeded or period.failed for period in summary.figures.day)
        ),
        "missing_permissions": reader.left_out,
    }
    # Without workers of its own, an application only knows its tasks by their results.
    if surveyed.backlog is not None and not (summary.has_counts and reader.queues.names):
        values["results"] = await _read_result_figures(reader, surveyed.backlog, surveyed.fields)
    if summary.has_counts:
        # Each chart comes with the time at which it begins, for its links to the lists of that period's tasks.
        values["charts"] = [
            (_chart("Last hour", summary.figures.hour, "5 min", request.zone), summary.figures.hour[0].begins_at),
            (_chart("Last day", summary.figures.day, "an hour", request.zone), summary.figures.day[0].begins_at),
        ]
    return Content("overview.html", values)


async def _read_result_figures(reader: TaskReader, backlog: Backlog, fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the figures of the overview's section "Results". `stored` is empty if the inbox cannot be counted."""
    stored: list[int] = []
    with suppress(DatabaseError):  # the survey reports a failing database
        now = reader.now.replace(tzinfo=None)
        periods = [(now - timedelta(hours=hours), now + timedelta(days=1)) for hours in (1, 24)]
        stored = await reader.inbox.count_stored(periods, MAX_STORED_COUNTED)
    return {
        "stored": stored,
        "most_stored": MAX_STORED_COUNTED,
        "last_stored_at": fields.get("newest_event_at"),
        "discarded": fields.get("discarded_last_24_h", 0),
        "most_discarded": MAX_DISCARDED_COUNTED,
        "waiting": backlog.deliveries[DeliveryState.PENDING],
        "is_waiting_capped": DeliveryState.PENDING in backlog.capped,
    }


async def _run_brief_survey(connections: Connections) -> Survey:
    """Run the cheaper survey, which leaves out some counts, and reuses recent searches for lost and stalled tasks."""
    settings, client, lanes, instance, lookup_error = connections
    failed_lookup = None if lookup_error is None else Unanswered(explain_error(lookup_error))
    return await run_survey(
        settings, client, lanes, instance, compare_s=LOSS_CHECK_TIMEOUT_S, is_brief=True, failed_lookup=failed_lookup
    )


async def open_reader(connections: Connections) -> TaskReader:
    """Raises Unavailable, OrbitError and DatabaseError."""
    if connections.lookup_error is not None:
        raise connections.lookup_error
    if not connections.instance:  # only a running receiver has had a start, and the dashboard must open in an outage
        try:
            await check_tables(connections.lanes)
        except (StartRefused, DatabaseRefused) as error:
            raise Unavailable(str(error)) from None
        await check_node(connections.client)
    return await TaskReader.open(connections.settings, connections.client, connections.lanes)


async def _read_summary(connections: Connections) -> tuple[TaskReader, TasksOverview] | Unanswered:
    try:
        reader = await open_reader(connections)
        return reader, await read_summary(reader)
    except (Unavailable, OrbitError, DatabaseError) as error:
        return Unanswered(describe_error(error))


def describe_error(error: Unavailable | OrbitError | DatabaseError) -> str:
    """Say why a page cannot be shown."""
    text = explain_error(error)
    return f"{text[:1].upper()}{text[1:]}."


def _chart(title: str, periods: Sequence[PeriodFigures], unit: str, zone: tzinfo) -> Chart:
    starts = [parse_time(period.begins_at, "begins_at").astimezone(zone) for period in periods]
    bars = [Bar(period.succeeded, period.failed, f"{at:%H:%M}") for period, at in zip(periods, starts, strict=True)]
    return chart(title, bars, begin=f"{starts[0]:%H:%M %Z}", unit=unit, names=("succeeded", "failed"))


async def machinery(connections: Connections, _: PageRequest) -> Content:
    """Show the diagnostic page that is titled "The machinery". It has what `receiver status` prints."""
    surveyed, settings = await _run_brief_survey(connections), connections.settings
    names = {"receiver": settings.consumer_name, "queue_id": settings.credentials.queue_id}
    fields = names | {"subscription_id": settings.subscription_id} | surveyed.fields
    return Content("machinery.html", {"problems": [*surveyed.all_problems, *surveyed.warnings], "fields": fields})


async def task_list(reader: TaskReader, request: PageRequest) -> Content:
    """Show one page of the tasks that meet the conditions."""
    task_filter, conditions = parse_filter(request.fields, reader.now), pick_conditions(request.fields)
    cursors = parse_cursors(request.fields)
    page = await read_page(reader, task_filter, PAGE_SIZE, cursors)
    handlers = {kind.handler for name in reader.queues.names for kind in reader.queues.kinds_in(name)}
    values = {
        "task_filter": task_filter,
        "conditions": conditions,
        "tasks": page.tasks,
        "actions": [action for action in Action if any(action in task.status.actions for task in page.tasks)],
        "older": link("list", conditions, {"from": format_cursors(page.next)}) if page.next else None,
        "is_first": cursors is None,
        # A page can be short although there is a next one. The template then says that not all tasks were searched.
        "is_short": len(page.tasks) < PAGE_SIZE,
        # Task names to suggest in the filter. Two kinds of Orbit's handler names are not task names: those that many
        # tasks share, and hashes of names that Orbit does not allow.
        "names": sorted(handler for handler in handlers.difference(SHARED_HANDLERS) if not is_hashed(handler)),
    }
    return Content("list.html", values)


async def workers(reader: TaskReader, _: PageRequest) -> Content:
    """Show the workers, each with the tasks that it runs."""
    if not reader.can_read_tasks:
        return Content("message.html", {"title": "The workers are not known", "text": ""})
    sorted_workers = sorted(reader.queues.workers, key=lambda worker: (worker.name, worker.started_at))
    runs = await reader.read_runs([task_id for worker in sorted_workers for task_id in worker.task_ids][:FOUND_MAX])
    tasks = {
        run.task.task_id: task
        for run, task in zip(runs, await reader.tasks_from_runs(runs), strict=True)
        if not task.is_internal
    }
    rows = [(worker, [tasks[task_id] for task_id in worker.task_ids if task_id in tasks]) for worker in sorted_workers]
    return Content("workers.html", {"workers": rows})


async def schedules(reader: TaskReader, request: PageRequest) -> Content:
    """Show Orbit's own schedules, each with its last task, and Celery's schedule if the workers run it (`--beat`).

    `after` continues the list of Orbit's schedules. Celery's schedule is only on the first page.
    """
    after = request.fields.get("after") or None
    beat = BeatStore(reader.lanes, reader.settings.scope, budget_s=QUERY_TIMEOUT_S)
    lease = None if after else await beat.lease()
    values: dict[str, object] = {
        "lease": lease,
        "problems": list(beat_problems(lease)),
        "entries": await beat.entries(lease),
        "most_entries": MAX_ENTRIES,
    }
    try:
        page = await reader.client.list_schedules(after=after, limit=PAGE_SIZE)
    except HTTPError as error:
        # Without the permission for Orbit's schedules, still show Celery's, which comes from the database.
        if lease is None or error.code != ErrorCode.PERMISSION_DENIED:
            raise
        return Content("schedules.html", values | {"schedules": []})
    runs = await reader.read_runs([schedule.last_task_id for schedule in page.schedules if schedule.last_task_id])
    tasks = {run.task.task_id: task for run, task in zip(runs, await reader.tasks_from_runs(runs), strict=True)}
    rows = [(schedule, tasks.get(schedule.last_task_id or "")) for schedule in page.schedules]
    return Content("schedules.html", values | {"schedules": rows, "after": page.next or None})
