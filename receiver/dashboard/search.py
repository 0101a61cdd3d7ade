"""The dashboard's search, and the page of the task, the messages or the stored rows that it finds."""

from __future__ import annotations

import asyncio
import re
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.page.search import parse_search
from orbit.page.site import Content
from orbit.protocol.celery import spellings_of
from orbit.protocol.errors import InvalidValue
from orbit.sdk import OrbitError
from orbit.sdk.task_ids import as_orbit_id
from orbit.terminal.shell import option
from receiver.dashboard.arguments import is_large, read_whole_arguments
from receiver.dashboard.arrivals import Arrivals, find_arrivals
from receiver.dashboard.documents import read_documents
from receiver.dashboard.pages import describe_error, open_reader
from receiver.dashboard.request import Unavailable
from receiver.dashboard.stored import read_stored
from receiver.receipts.message_search import parse_lookups
from receiver.tracking.history import find_earlier_step, find_repaired, find_task, is_ref, read_history
from receiver.tracking.reader import QUERY_TIMEOUT_S, TaskReader

if TYPE_CHECKING:
    from receiver.dashboard.request import Connections, PageRequest
    from receiver.tracking.reader import Task

_NAME_AND_ID: Final = re.compile(r"\S*\[(.+)\]")
"""Celery's log writes a task as `name[id]`, and an operator can paste that into the search."""


async def search(connections: Connections, request: PageRequest) -> Content:
    """Show what the field `id` names. If its task cannot be read, still show what the receiver's tables have."""
    text = request.fields.get("id", "").strip()
    try:
        async with asyncio.timeout_at(request.orbit_deadline):
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                reader = await open_reader(connections)
            page = await _find(reader, request, text)
        values = {"now": reader.now, "missing_permissions": reader.left_out, **page.values}
    except (Unavailable, OrbitError, DatabaseError, TimeoutError) as error:
        text, _ = parse_search(text)
        page = Content("unknown.html", {}, HTTPStatus.SERVICE_UNAVAILABLE)
        values = {"unread": "No answer came in time." if isinstance(error, TimeoutError) else describe_error(error)}
    if page.template == "arrivals.html":
        return page._replace(values=values)
    stored = await read_stored(connections, text, values.get("task"), has_orbit="unread" not in values)
    values |= {"text": text, "stored": stored, "selector": as_orbit_id(text) or option("--key", text)}
    return Content(page.template, values, HTTPStatus.OK if stored else page.status)


async def _find(reader: TaskReader, request: PageRequest, text: str) -> Content:
    """Show the task or the messages that the text names.

    A step of a Celery chain is never sent if an earlier step has failed. Its id then leads to that earlier step, and
    `later_step` makes the page say so.
    """
    # A ref, such as "run:<id>", comes from the dashboard's own links. Anything else was typed by an operator.
    if is_ref(text) and (task := await find_task(reader, text) or await find_repaired(reader, text)):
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
        return Content("unknown.html", {"arrivals": arrivals}, HTTPStatus.NOT_FOUND)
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
    history = await read_history(reader, task)
    defers_arguments = is_large(history) and not request.wants_documents
    values = {
        "task": task,
        "history": history,
        "arrivals": arrivals,
        "whole_arguments": {} if defers_arguments else await read_whole_arguments(reader, history),
        "defers_arguments": defers_arguments,
        "documents": await read_documents(reader, task) if request.wants_documents else None,
        "later_step": later_step,
    }
    return Content("task.html", values)
