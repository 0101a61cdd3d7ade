"""Find the page for a request. Whatever goes wrong with the database or with Orbit becomes a message."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime, tzinfo
from functools import cache
from html import unescape
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.mysql.errors import DatabaseError
from orbit.page.site import Content, html_of, templates_of
from orbit.protocol.errors import InvalidValue
from orbit.runtime.monitor import Page
from orbit.sdk import HTTPError, InvalidRequest, OrbitError
from receiver.dashboard import decisions, pages
from receiver.dashboard.fields import count_in, link
from receiver.dashboard.frame import FILES, Fragment, static_file
from receiver.dashboard.visit import Connections, Unavailable
from receiver.observe.flows import FATES, members_done
from receiver.observe.tasks.causes import meaning_of
from receiver.observe.tasks.reader import Reader, arguments_of
from receiver.observe.tasks.state import State
from receiver.records.fence import is_paused

if TYPE_CHECKING:
    from jinja2 import Environment

    from receiver.dashboard.visit import Visit

ANSWER_S: Final = 20.0
"""Less than the 30 s after which gunicorn kills its worker."""

Connect: TypeAlias = Callable[[], AbstractAsyncContextManager[Connections]]
"""Opens the connections for one request. It can raise Unavailable, OrbitError and DatabaseError."""
_View: TypeAlias = Callable[[Reader, "Visit"], Awaitable[Content | Page]]

_REFUSALS: Final = frozenset({HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT})
_SURVEYS: Final = {"": pages.overview, "machinery": pages.machinery}
_READING: Final[dict[str, _View]] = {
    "list": pages.task_list,
    "task": pages.task,
    "workers": pages.workers,
    "schedules": pages.schedules,
}
_CHANGING: Final[dict[str, _View]] = {
    "change": decisions.change_tasks,
    "queue": decisions.change_queue,
    "run": decisions.run_schedule,
}
PATHS: Final = frozenset({*FILES, *_SURVEYS, *_READING, *_CHANGING})


async def answer(visit: Visit, connect: Connect, within_s: float = ANSWER_S) -> Content | Page:
    """Return what to `render`, or a finished answer. Safe to cancel."""
    if visit.path in FILES:
        return static_file(visit.path)
    found = await _content(visit, connect, within_s)
    if isinstance(found, Page):
        return found
    done = {
        "action": visit.fields.get("done"),
        **{name: count_in(visit.fields, name) for name in (*decisions.COUNTS, "skipped")},
    }
    return found._replace(values={"visit": visit, "done": done, **found.values})


async def _content(visit: Visit, connect: Connect, within_s: float) -> Content | Page:
    if visit.path not in PATHS:
        return _message("There is no such page", "", HTTPStatus.NOT_FOUND)
    if visit.path in _CHANGING and not visit.may_change:
        return _message("You may not change tasks", visit.refusal, HTTPStatus.FORBIDDEN)
    try:
        async with asyncio.timeout(within_s), connect() as connections:
            return await _show(visit, connections)
    except (InvalidValue, InvalidRequest) as error:
        return _message("This cannot be done", str(error), HTTPStatus.BAD_REQUEST)
    except (Unavailable, OrbitError, DatabaseError, TimeoutError) as error:
        return _outage(visit, error)


async def _show(visit: Visit, connections: Connections) -> Content | Page:
    if visit.path in _SURVEYS:
        return await _SURVEYS[visit.path](connections, visit)
    if visit.path in _CHANGING and await is_paused(connections.lanes, connections.settings.scope):
        raise Unavailable("A backup is being restored, so nothing can be changed now. The overview says what to do.")
    reader = await Reader.open(connections.settings, connections.client, connections.lanes)
    found = await (_READING | _CHANGING)[visit.path](reader, visit)
    if isinstance(found, Page):
        return found
    return found._replace(values={"now": reader.now, "queues": reader.queues, **found.values})


def _outage(visit: Visit, error: Exception) -> Content:
    if isinstance(error, HTTPError) and error.status in _REFUSALS:
        return _message("This cannot be done", error.message or "", HTTPStatus(error.status))
    text = str(error) or "The database or Orbit has not answered in time."
    if isinstance(error, OrbitError | DatabaseError):
        text = pages.reason_of(error)
    if not (visit.is_post and "confirmed" in visit.fields):
        return _message("The tasks cannot be read", text, HTTPStatus.SERVICE_UNAVAILABLE)
    again = {name: value for name, value in visit.fields.items() if name != visit.csrf[0]}
    values = {"title": "The change may not be complete", "text": text, "again": again}
    return Content("message.html", values, HTTPStatus.SERVICE_UNAVAILABLE)


def _message(title: str, text: str, status: HTTPStatus) -> Content:
    return Content("message.html", {"title": title, "text": text}, status)


def render(content: Content) -> Fragment:
    """Fill the template. This takes some milliseconds, and does no I/O after its first call."""
    template = _templates().get_template(content.template)
    title, _, html = html_of(template, content.values).strip().partition("\n")
    return Fragment(unescape(title), html, content.status)


@cache
def _templates() -> Environment:
    templates = templates_of("receiver.dashboard")
    templates.filters |= {"arguments": arguments_of, "meaning": meaning_of, "members_done": members_done}
    templates.filters["local"] = _local
    templates.globals |= {"link": link, "states": list(State), "fates": FATES}
    return templates


def _local(at: datetime, zone: tzinfo, pattern: str) -> str:
    try:
        return at.replace(tzinfo=at.tzinfo or UTC).astimezone(zone).strftime(pattern)
    except OverflowError:  # such as an ETA on the last day of the year 9999
        return at.isoformat(" ", "seconds")
