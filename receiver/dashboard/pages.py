"""The dashboard's read-only views: the overview, the list of tasks, one task, the workers and the schedules."""

from __future__ import annotations

import asyncio
import re
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.errors import DatabaseError
from orbit.page.charts import Bar, Chart, chart
from orbit.page.search import parse_search
from orbit.page.site import Content
from orbit.protocol.celery import has_end, has_message, is_hashed, spellings_of, without_end
from orbit.protocol.encrypted import ENCRYPTED, key_id_in
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.search import FOUND_MAX
from orbit.protocol.json.values import parse_time
from orbit.sdk import ErrorCode, HTTPError, OrbitError
from receiver.dashboard.arguments import is_large, read_whole_arguments
from receiver.dashboard.arrivals import Arrivals, find_arrivals
from receiver.dashboard.fields import format_cursors, link, parse_cursors, parse_filter, pick_conditions
from receiver.explanations import explain_error
from receiver.observe.beat import BeatStore, beat_problems
from receiver.observe.messages import parse_lookups
from receiver.observe.survey import run_survey
from receiver.observe.tasks.history import find_earlier_step, find_task, is_ref, read_history
from receiver.observe.tasks.lists import read_page
from receiver.observe.tasks.reader import QUERY_TIMEOUT_S, SHARED_HANDLERS, TaskReader
from receiver.observe.tasks.state import Action
from receiver.observe.tasks.summary import decide_verdict, read_summary
from receiver.observe.unanswered import Unanswered
from receiver.records.beat.entries import MAX_ENTRIES

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import tzinfo

    from orbit.protocol.http.search import PeriodFigures
    from receiver.dashboard.request import Connections, PageRequest
    from receiver.observe.survey import Survey
    from receiver.observe.tasks.reader import Task
    from receiver.observe.tasks.summary import TasksOverview

PAGE_SIZE: Final = 50
LOSS_CHECK_TIMEOUT_S: Final = 3.0
"""A check for lost results that takes longer counts as unanswered."""
_NAME_AND_ID: Final = re.compile(r"\S*\[(.+)\]")
"""Celery's log writes a task as `name[id]`, and an operator can paste that into the search."""


class Documents(NamedTuple):
    """A task's payload and return value, which its page only shows on request.

    Either is None if there is none, or if it could reveal hidden arguments.
    """

    payload: str | None
    value: str | None


async def overview(connections: Connections, request: PageRequest) -> Content:
    """Show the one-sentence verdict, what needs an operator, the queues and the charts.

    The problems are also shown if the tasks cannot be read, because they usually say why.
    """
    surveyed, tasks = await asyncio.gather(_run_brief_survey(connections), _read_summary(connections))
    if isinstance(tasks, Unanswered):
        if not surveyed.all_problems:
            return Content(
                "message.html",
                {"title": "The tasks cannot be read", "text": tasks.reason},
                HTTPStatus.SERVICE_UNAVAILABLE,
            )
        return Content(
            "overview.html",
            {"verdict": decide_verdict(surveyed.all_problems, None), "summary": None, "unread": tasks.reason},
        )
    reader, summary = tasks
    values = {
        "verdict": decide_verdict(surveyed.all_problems, summary, surveyed.warnings),
        "summary": summary,
        "queues": reader.queues,
        "now": reader.now,
        "flows_waiting": surveyed.fields.get("flows_waiting", 0),
        # Each chart comes with the time at which it begins, for its links to the lists of that period's tasks.
        "charts": [
            (_chart("Last hour", summary.figures.hour, "5 min", request.zone), summary.figures.hour[0].begins_at),
            (_chart("Last day", summary.figures.day, "an hour", request.zone), summary.figures.day[0].begins_at),
        ],
    }
    return Content("overview.html", values)


async def _run_brief_survey(connections: Connections) -> Survey:
    """Run the cheaper survey, which leaves out some counts, and reuses recent searches for lost and stalled tasks."""
    return await run_survey(*connections, compare_s=LOSS_CHECK_TIMEOUT_S, is_brief=True)


async def _read_summary(connections: Connections) -> tuple[TaskReader, TasksOverview] | Unanswered:
    try:
        reader = await TaskReader.open(connections.settings, connections.client, connections.lanes)
        return reader, await read_summary(reader)
    except (OrbitError, DatabaseError) as error:
        return Unanswered(describe_error(error))


def describe_error(error: OrbitError | DatabaseError) -> str:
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


async def task_detail(reader: TaskReader, request: PageRequest) -> Content:
    """Show the task or the messages that the field `id` names. With `documents`, also a task's payload and value.

    A step of a Celery chain is never sent if an earlier step has failed. Its id then leads to that earlier step, and
    `later_step` makes the page say so.
    """
    text = request.fields.get("id", "").strip()
    # A ref, such as "run:<id>", comes from the dashboard's own links. Anything else was typed by an operator.
    if is_ref(text) and (task := await find_task(reader, text)):
        lookups = [lookup for lookup in parse_lookups(task.id) if lookup.source]
        return await _task_page(reader, request, task, await find_arrivals(reader, lookups))
    arrivals = await find_arrivals(reader, parse_lookups(text))
    try:
        text = text if is_ref(text) else parse_search(text)[0]
    except InvalidValue:
        if not (arrivals.shown or arrivals.gaps):
            raise
        return Content("arrivals.html", {"arrivals": arrivals})  # a message's key need not be a valid id of a task
    if arrivals.shown:
        return await _message_detail(reader, request, text, arrivals)
    if log_match := _NAME_AND_ID.fullmatch(text):
        # The whole text can be a task's key or id too. Only if it is not, take the id in the brackets.
        text = text if await find_task(reader, text) else log_match[1]
    exact_match = await find_task(reader, text)
    if (task := exact_match or await find_earlier_step(reader, text)) is None:
        return Content("unknown.html", {"text": text, "arrivals": arrivals}, HTTPStatus.NOT_FOUND)
    later_step = "" if exact_match or task.id in spellings_of(text) else text
    return await _task_page(reader, request, task, arrivals, later_step)


async def _message_detail(reader: TaskReader, request: PageRequest, text: str, arrivals: Arrivals) -> Content:
    """Show the messages that a search has found, on a task's page if the text is also that task's id."""
    tasks = {arrival.message.task_id: arrival.task for arrival in arrivals.shown}
    if task := tasks.get(text) or await find_task(reader, text):
        return await _task_page(reader, request, task, arrivals)
    return Content("arrivals.html", {"arrivals": arrivals})


async def _task_page(
    reader: TaskReader, request: PageRequest, task: Task, arrivals: Arrivals, later_step: str = ""
) -> Content:
    history, wants_documents = await read_history(reader, task), "documents" in request.fields
    defers_arguments = is_large(history) and not wants_documents
    values = {
        "history": history,
        "arrivals": arrivals,
        "whole_arguments": {} if defers_arguments else await read_whole_arguments(reader, history),
        "defers_arguments": defers_arguments,
        "documents": await _read_documents(reader, task) if wants_documents else None,
        "later_step": later_step,
    }
    return Content("task.html", values)


async def _read_documents(reader: TaskReader, task: Task) -> Documents:
    """Fetch a task's payload and return value from Orbit.

    A sender can hide a Celery task's arguments from monitoring, with `argsrepr` and `kwargsrepr`. But the payload is
    the whole message, with the real arguments. So it is left out, and so are the parts of a result that have messages.
    """
    if task.facts.run is None:
        return Documents(None, None)
    if key_id_in(task.facts.run.task.handler_version):
        return Documents(None if task.call is not None else ENCRYPTED, ENCRYPTED)
    full_task = await reader.client.get_task(task.facts.run.task.task_id)
    value = bytes(full_task.result).decode() if full_task.result else None
    # A Celery task's result can wrap its return value in an "end", which also has the messages of the next steps. Only
    # the value is kept. Any other result that contains a message is hidden entirely.
    if value is not None and has_end(value):
        value = without_end(value)
    elif value is not None and has_message(value):
        value = None
    return Documents(None if task.call is not None else bytes(full_task.payload).decode(), value)


async def workers(reader: TaskReader, _: PageRequest) -> Content:
    """Show the workers, each with the tasks that it runs."""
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
