"""Route a dashboard request to its view, and render the view's template.

Every server of the dashboard calls `respond` and then `render`. Bad input, and any failure of the database or Orbit,
becomes a page with a message.

A view returns a `Content`, which is a template with its values, or a `Page`, which is a finished HTTP response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from datetime import UTC, datetime, tzinfo
from functools import cache
from html import unescape
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.mysql.errors import DatabaseError
from orbit.page.site import Content, html_of, templates_of
from orbit.protocol.errors import InvalidValue
from orbit.runtime.monitor import Page
from orbit.runtime.process.loop import cancelled_at_exit
from orbit.sdk import ErrorCode, HTTPError, InvalidRequest, OrbitError
from receiver.core.observe.causes import explain_cause
from receiver.core.quarantine.failure import NOT_KEPT
from receiver.core.records.fence import is_paused
from receiver.core.setup.binding import BindingRefused
from receiver.dashboard import decisions, pages
from receiver.dashboard.documents import visible_value
from receiver.dashboard.fields import link, parse_count
from receiver.dashboard.frame import STATIC_FILES, Fragment, static_file
from receiver.dashboard.request import Connections, Unavailable
from receiver.dashboard.search import search
from receiver.dashboard.tabs import read_tabs
from receiver.flows.problems import MEMBER_STATE_PHRASES, describe_completed_members
from receiver.tracking.reader import TaskReader, format_arguments
from receiver.tracking.state import DisplayState

if TYPE_CHECKING:
    from jinja2 import Environment

    from receiver.dashboard.request import PageRequest

REQUEST_TIMEOUT_S: Final = 20.0
"""Less than the 30 s after which gunicorn kills its worker."""
OWN_ROWS_S: Final = 1.5
"""Orbit cannot use up this part of a request's time, so that a page still has our own rows while Orbit hangs."""

Connect: TypeAlias = Callable[[], AbstractAsyncContextManager[Connections]]
"""Opens the connections for one request. It can raise Unavailable, OrbitError and DatabaseError."""
_View: TypeAlias = Callable[[TaskReader, "PageRequest"], Awaitable[Content | Page]]

_CLIENT_ERRORS: Final = frozenset({HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT})
# These views must also work while the tasks cannot be read. So they get no `TaskReader`.
_TOLERANT_VIEWS: Final = {"": pages.overview, "machinery": pages.machinery, "task": search, "find": search}
_READING_VIEWS: Final[dict[str, _View]] = {
    "list": pages.task_list,
    "workers": pages.workers,
    "schedules": pages.schedules,
}
_CHANGING_VIEWS: Final[dict[str, _View]] = {
    "change": decisions.change_tasks,
    "queue": decisions.change_queue,
    "run": decisions.run_schedule,
}
CHANGING_PATHS: Final = frozenset(_CHANGING_VIEWS)
PATHS: Final = frozenset({*STATIC_FILES, *_TOLERANT_VIEWS, *_READING_VIEWS, *_CHANGING_VIEWS})


async def respond(request: PageRequest, connect: Connect, within_s: float = REQUEST_TIMEOUT_S) -> Content | Page:
    """Return a template with its values for `render`, or a finished response such as a redirect. Safe to cancel."""
    if request.path in STATIC_FILES:
        return static_file(request.path)
    if request.path not in PATHS:
        return _with_common_values(request, _message_page("There is no such page", "", HTTPStatus.NOT_FOUND))
    if request.path in _CHANGING_VIEWS and not request.may_change:
        refusal = _message_page("You may not change tasks", request.read_only_reason, HTTPStatus.FORBIDDEN)
        return _with_common_values(request, refusal)
    request = replace(request, orbit_deadline=asyncio.get_running_loop().time() + within_s - OWN_ROWS_S)
    return await respond_connected(request, connect, _run_view, within_s)


async def respond_connected(
    request: PageRequest,
    connect: Connect,
    view: Callable[[Connections, PageRequest], Awaitable[Content | Page]],
    within_s: float,
) -> Content | Page:
    """Connect, and run a view. Safe to cancel."""

    async def run_with_tabs() -> Content | Page:
        async with asyncio.timeout(within_s), connect() as connections:
            tabs = asyncio.create_task(read_tabs(connections), name="dashboard-tabs")
            async with cancelled_at_exit(tabs):
                return with_tabs(await respond_with(request, view(connections, request)), await tabs)

    return await respond_with(request, run_with_tabs())


def with_tabs(page: Content | Page, tabs: Collection[str]) -> Content | Page:
    """Return the page with these optional tabs."""
    return page if isinstance(page, Page) else page._replace(values={**page.values, "tabs": tabs})


async def respond_with(request: PageRequest, view: Awaitable[Content | Page]) -> Content | Page:
    """Await a view, turn its expected errors into pages, and add the values that every page needs. Safe to cancel."""
    try:
        page = await view
    except (InvalidValue, InvalidRequest, BindingRefused) as error:
        page = _message_page("This cannot be done", str(error), HTTPStatus.BAD_REQUEST)
    except (Unavailable, OrbitError, DatabaseError, TimeoutError) as error:
        page = _error_page(request, error)
    return page if isinstance(page, Page) else _with_common_values(request, page)


def _with_common_values(request: PageRequest, page: Content) -> Content:
    # After a change, the operator is redirected with these fields, so that the next page can report what was done.
    done = {
        "action": request.fields.get("done"),
        "noun": "result" if "results" in request.fields else "task",
        **{name: parse_count(request.fields, name) for name in (*decisions.COUNT_FIELDS, "skipped")},
    }
    return page._replace(values={"request": request, "done": done, "tabs": (), **page.values})


async def _run_view(connections: Connections, request: PageRequest) -> Content | Page:
    if request.path in _TOLERANT_VIEWS:
        return await _TOLERANT_VIEWS[request.path](connections, request)
    if request.path in _CHANGING_VIEWS and await is_paused(connections.lanes, connections.settings.scope):
        raise Unavailable("A backup is being restored, so nothing can be changed now. The overview says what to do.")
    reader = await pages.open_reader(connections)
    page = await (_READING_VIEWS | _CHANGING_VIEWS)[request.path](reader, request)
    if isinstance(page, Page):
        return page
    common = {"now": reader.now, "queues": reader.queues, "missing_permissions": reader.left_out}
    return page._replace(values={**common, **page.values})


def _error_page(request: PageRequest, error: Exception) -> Content:
    """Explain a failure. If it has interrupted a change, offer a form that repeats the request."""
    if isinstance(error, HTTPError) and error.code and error.status in _CLIENT_ERRORS:  # a proxy's answer has no code
        return _message_page("This cannot be done", error.message or "", HTTPStatus(error.status))
    text = str(error) or "The database or Orbit has not answered in time."
    if isinstance(error, OrbitError | DatabaseError):
        text = pages.describe_error(error)
    if isinstance(error, HTTPError) and error.code == ErrorCode.PERMISSION_DENIED and not request.is_post:
        return _message_page("This needs a further permission", text, HTTPStatus.SERVICE_UNAVAILABLE)
    if not (request.is_post and "confirmed" in request.fields):
        return _message_page("The tasks cannot be read", text, HTTPStatus.SERVICE_UNAVAILABLE)
    # Every form adds the CSRF token by itself.
    retry_fields = {name: value for name, value in request.fields.items() if name != request.csrf[0]}
    values = {"title": "The change may not be complete", "text": text, "retry_fields": retry_fields}
    return Content("message.html", values, HTTPStatus.SERVICE_UNAVAILABLE)


def _message_page(title: str, text: str, status: HTTPStatus) -> Content:
    return Content("message.html", {"title": title, "text": text}, status)


def render(content: Content) -> Fragment:
    """Fill the template, whose first line is the title. This takes some milliseconds, and only does I/O at first."""
    template = _templates().get_template(content.template)
    title, _, html = html_of(template, content.values).strip().partition("\n")
    return Fragment(unescape(title), html, content.status)


@cache
def _templates() -> Environment:
    templates = templates_of("receiver.dashboard")
    templates.filters |= {
        "arguments": format_arguments,
        "meaning": explain_cause,
        "members_done": describe_completed_members,
        "visible_value": visible_value,
    }
    templates.filters["local"] = _format_local_time
    templates.globals |= {
        "link": link,
        "states": list(DisplayState),
        "fates": MEMBER_STATE_PHRASES,
        "not_kept": NOT_KEPT,
    }
    return templates


def _format_local_time(at: datetime, zone: tzinfo, pattern: str) -> str:
    try:
        return at.replace(tzinfo=at.tzinfo or UTC).astimezone(zone).strftime(pattern)
    except OverflowError:  # such as an ETA on the last day of the year 9999
        return at.isoformat(" ", "seconds")
