"""The views of the receiver's diagnostic web pages: an overview, a list of older events, and a search by id or key.

If Orbit is embedded, its own pages are proxied below tasks/.

`receiver work --page` serves the views behind the dashboard, which calls them "the machinery". Only the dashboard's
first page then says whether everything works. So the receiver's overview and Orbit's move to other paths, and only show
figures.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar
from urllib.parse import urlencode

from orbit.mysql.errors import DatabaseError
from orbit.page.charts import Bar, Chart, chart
from orbit.page.search import parse_search
from orbit.page.site import Content, Site
from orbit.page.words import moment
from orbit.protocol.celery_names import name_of
from orbit.protocol.embedded import BEHIND_DASHBOARD
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.due import COUNTED
from orbit.protocol.json.values import format_time, parse_id, parse_time
from orbit.runtime.monitor import Page, plain
from orbit.sdk.task_ids import history_of
from orbit.terminal.shell import option
from receiver.app.definition import App
from receiver.observe.find import (
    EventSummary,
    FailedResult,
    add_flow_progress,
    find_events_by_key,
    find_failed_results,
    summarize_event,
)
from receiver.observe.flow_problems import describe_failed_chords, describe_progress
from receiver.observe.page.data import (
    MAX_REFUSED_SHOWN,
    ORBIT_EVERY_S,
    PERIOD,
    SEARCH_TIMEOUT_S,
    DayCounts,
    PageData,
    result_or_unanswered,
)
from receiver.observe.problems import RECENTLY_STORED_S, find_problems
from receiver.observe.unanswered import Unanswered, reason_if_unanswered
from receiver.records.body import classify_body
from receiver.records.event_sql import CREATE_TIME_INDEX
from receiver.records.queries import TooLarge

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from orbit.page.access import Access
    from orbit.page.share import TimeShare
    from orbit.page.site import View
    from orbit.protocol.http.celery import CeleryHistory
    from orbit.runtime.monitor import Address, Request
    from orbit.sdk import OrbitClient
    from receiver.observe.embedded_node import EmbeddedNodeClient
    from receiver.observe.monitor import Monitor
    from receiver.observe.tally import PeriodCounter, Tally
    from receiver.records.queries import StoredEvent
    from receiver.settings import ConsumeSettings

PAGE_SIZE: Final = 50
HISTORY_TIMEOUT_S: Final = 1.0
"""Every search first asks Orbit, and must still have time for the receiver's tables if Orbit does not answer."""

T = TypeVar("T")


class EventRow(NamedTuple):
    """An event in a list."""

    stored: StoredEvent
    summary: EventSummary


@asynccontextmanager
async def serve_pages(
    access: Access, settings: ConsumeSettings, client: OrbitClient, monitor: Monitor
) -> AsyncIterator[Address]:
    """Serve the pages inside this context. Yields the address with its real port. Raises CannotListen."""
    data = PageData(settings, client, monitor)
    try:
        async with ReceiverPages(data, client).site().served(access) as bound:
            yield bound
    finally:
        await data.close()


class ReceiverPages:
    """The views. Each returns a template's name with its values, or a finished response such as a redirect."""

    def __init__(self, data: PageData, client: OrbitClient, *, behind_dashboard: bool = False) -> None:
        self._behind_dashboard = behind_dashboard
        self._client = client
        self._data = data
        self._node = data.monitor.node

    @property
    def links(self) -> dict[str, str]:
        """The titles of the overviews by their links, behind a dashboard."""
        node_links = {} if self._node is None else {"tasks/orbit": "Inside Orbit"}
        return {"results": "The results that this worker stores", **node_links}

    def site(self, dashboard: Mapping[str, View] | None = None, share: TimeShare | None = None) -> Site:
        """Return the site with these pages and those of a `dashboard`. `share` limits their time on the event loop."""
        views: dict[str, View] = {
            "/results" if self._behind_dashboard else "/": self.overview,
            "/events": partial(self._with_error_page, self.events),
            "/find": partial(self._with_error_page, self.find),
        }
        if self._node is not None:
            views["/tasks"] = _redirect_to_tasks
            views |= {f"/tasks/{path}": partial(self._proxy_to_node, self._node, path) for path in ("", "find")}
            if self._behind_dashboard:
                # Orbit's overview moves to tasks/orbit, and its old path leads to the dashboard's first page.
                views |= {"/tasks/orbit": views["/tasks/"], "/tasks/": _redirect_to_top}
        return Site(
            "receiver.observe.page",
            {**views, **(dashboard or {})},
            share,
            embedded=self._node is not None,
            behind_dashboard=self._behind_dashboard,
        )

    async def _proxy_to_node(self, node: EmbeddedNodeClient, path: str, request: Request) -> Content | Page:
        page = await node.page(path, self._query_for_node(request.query))
        return page or self._content("restarting.html", HTTPStatus.SERVICE_UNAVAILABLE)

    def _query_for_node(self, query: Mapping[str, str]) -> dict[str, str]:
        """Return the query to forward. Only we may tell the node that it is behind a dashboard, not a visitor."""
        forwarded = {name: value for name, value in query.items() if name != BEHIND_DASHBOARD}
        return forwarded | {BEHIND_DASHBOARD: "1"} if self._behind_dashboard else forwarded

    async def _with_error_page(self, view: View, request: Request) -> Content | Page:
        """Call a view, and turn bad input or a database error into a page that explains it."""
        try:
            return await view(request)
        except InvalidValue as error:
            return self._content("wrong.html", HTTPStatus.BAD_REQUEST, reason=str(error))
        except TooLarge as error:
            return self._content("wrong.html", reason=str(error))
        except (DatabaseError, TimeoutError) as error:
            return self._content("wrong.html", reason=f"The database does not answer: {error}".rstrip(": "))

    async def overview(self, _: Request) -> Content:
        """Show what is wrong, what happens, and the newest events."""
        data, tally = self._data, self._data.monitor.tally
        (checks, database, backlog), reviews, waiting = await asyncio.gather(
            data.read(), data.reviews.get(), data.monitor.waiting.get()
        )
        snapshot = None if isinstance(database, Unanswered) else database
        refused = [] if snapshot is None else snapshot.refused or []
        symptoms: Mapping[str, Any] = {} if snapshot is None else snapshot.symptoms
        quarantined = len(refused)
        if quarantined >= MAX_REFUSED_SHOWN:  # the list is cut off, so there can be more
            quarantined = await data.monitor.quarantined() or MAX_REFUSED_SHOWN
        problems = find_problems(
            checks,
            reason_if_unanswered(database),
            backlog,
            data.settings.subscription_id,
            quarantined=quarantined,
            missing=data.monitor.loss.missing,
            gone=data.monitor.loss.lost_for_good,
            doubt_s=data.monitor.health.oldest_doubt_s,
            storing=time.time() - tally.last_stored_at < RECENTLY_STORED_S,
            **symptoms,
        )
        events = None if snapshot is None else snapshot.events
        return self._content(
            "overview.html",
            problems=problems,
            now=time.time(),
            asked_every_s=ORBIT_EVERY_S,
            counts=data.monitor.consumer.counts,  # of the deliveries to this process, by state, such as running
            tally=tally,  # the events that it has handled since its start
            checks=checks,
            backlog=None if isinstance(backlog, Unanswered) else backlog,
            stored=snapshot,
            reviews=reviews,
            failed_chords=describe_failed_chords(flows) if (flows := symptoms.get("flows")) else [],
            waiting=waiting,
            counted=COUNTED,  # the number at which Orbit stops counting the `waiting` tasks
            charts=_charts(tally, None if snapshot is None else snapshot.day),
            refused=refused,
            events=None if events is None else [_event_row(event) for event in events],
            index=CREATE_TIME_INDEX,  # SQL that the page suggests if there are too many events to find the newest
            ids={
                "Receiver": data.settings.consumer_name,
                "Queue": data.settings.credentials.queue_id,
                "Subscription": data.settings.subscription_id,
            },
        )

    async def events(self, request: Request) -> Content:
        """List the events that are older than the one with the time `at` and the id `id`; see `position_query`."""
        at = parse_time(request.query.get("at"), "at").replace(tzinfo=None)
        events = await self._data.queries.events_before(at, parse_id(request.query.get("id"), "id"), PAGE_SIZE + 1)
        rows = [_event_row(event) for event in events[:PAGE_SIZE]]
        return self._content("events.html", events=rows, more=len(events) > PAGE_SIZE, before=moment(at))

    async def find(self, request: Request) -> Content | Page:
        """Search for the id or key in the parameter `id`, and show its task or event.

        With the parameter `text`, also show the result and the stored text.

        If only the embedded Orbit knows the task, as when it still waits or runs, redirect to Orbit's page. That page
        links back here with the parameter `only`, which prevents the redirect.

        A Celery id leads to the embedded Orbit's page too, or otherwise stands for the newest task of its history.
        """
        key, as_id = parse_search(request.query.get("id", ""))
        history = await self._read_celery_history(key)
        if history is not None and not isinstance(history, Unanswered):
            if self._node is not None and "only" not in request.query:
                return _see_other(f"tasks/find?{urlencode({'id': key})}")
            key = as_id = history.tasks[-1].task_id
        return await self._search_results(request, key, as_id, history)

    async def _search_results(
        self, request: Request, key: str, as_id: str | None, history: CeleryHistory | Unanswered | None
    ) -> Content | Page:
        """Gather what the receiver's tables and Orbit know of a search text, and choose the page.

        `key` is the search text, which can be a key or an id. `as_id` is that text in the form of Orbit's ids, or None
        if it cannot be one. `history` is Orbit's history of a Celery id, or the reason why it could not be read.

        The answer is the first of these that applies:

        1. "keyed.html", a list, if the text is the key of stored events.
        2. A redirect to the embedded Orbit's page, if Orbit has the task and none of its results is stored. If a result
           has failed to be stored, or that could not be checked, there is no redirect, so that our page can say so.
           The parameter `only` prevents it too.
        3. "found.html", with all that is known of the task or the event. It has the status 404 if neither is found.
        """
        queries = self._data.queries
        id_or_key = as_id or key
        async with asyncio.timeout(SEARCH_TIMEOUT_S):
            # Try the text as a task's id, and as an event's.
            view, event = await queries.view(id_or_key), await queries.event(id_or_key)
            refused = await self._data.quarantine.search(as_id, key)
            last_events = [] if view is None else await queries.events([view.last_event_id])
            unsent = await add_flow_progress(self._data.flows, await self._data.outbox.find_by_keys(key), members=True)
            keyed_events: list[EventRow] = []
            if not (view or event):
                keyed_events = await self._find_events_with_key(key, optional=bool(as_id or refused or unsent))
            # Last, try it as the id of a chord or its callback.
            flow = None if view or event or keyed_events or unsent else await self._data.flows.find(key)
        summary = summarize_event(last_events[0]) if last_events else EventSummary()
        # Ask Orbit for what is still unknown. `_resolved` takes the place of a question that need not be asked.
        # - `failed`: results that could not be stored. Orbit knows them all, while the quarantine has a limited size.
        # - `has_task`: whether the embedded Orbit has the task, if none of its results was found above.
        # - `history`: the retries of a Celery task that was found by Orbit's id. Its label "id" has the Celery id.
        no_failures: list[FailedResult] = []
        failed, has_task, history = await asyncio.gather(
            _resolved(no_failures) if refused or event else self._find_failed_results(as_id, key),
            _resolved(None) if view or event or keyed_events else self._has_task(key),
            self._read_celery_history(summary.labels["id"])
            if history is None and summary.labels.get("id")
            else _resolved(history),
        )
        runs = [] if history is None or isinstance(history, Unanswered) else history.tasks
        failure_values: dict[str, Any] = {
            "refused": refused,
            "failed": [] if isinstance(failed, Unanswered) else failed,
            "why_failed_unknown": reason_if_unanswered(failed),
        }
        if keyed_events:
            return self._content("keyed.html", key=key, events=keyed_events, outbox=unsent, **failure_values)
        may_have_failed = isinstance(failed, Unanswered) or bool(refused or failed)
        if has_task and not may_have_failed and "only" not in request.query:
            return _see_other(f"tasks/find?{urlencode({'id': key})}")
        return self._content(
            "found.html",
            HTTPStatus.OK if view or event or unsent or has_task or runs or flow else HTTPStatus.NOT_FOUND,
            id=id_or_key,
            view=view,
            about=summary,
            history=None if isinstance(history, Unanswered) else history,
            why_history_unknown=reason_if_unanswered(history),
            runs=runs,
            arguments=as_id or option("--key", key),  # for the command `orbit task show`, which the page suggests
            event=None if event is None else _event_row(event),
            body=None if event is None else classify_body(event.event, event.sha256),
            text="text" in request.query,
            outbox=unsent,
            flow=flow and describe_progress(flow),
            has_task=has_task,
            **failure_values,
        )

    async def _read_celery_history(self, celery_id: str) -> CeleryHistory | Unanswered | None:
        return await result_or_unanswered(history_of(self._client, celery_id), HISTORY_TIMEOUT_S)

    async def _find_failed_results(self, task_id: str | None, key: str) -> list[FailedResult] | Unanswered:
        subscription_id = self._data.settings.subscription_id
        return await result_or_unanswered(
            find_failed_results(self._client, subscription_id, task_id, key), SEARCH_TIMEOUT_S - HISTORY_TIMEOUT_S
        )

    async def _has_task(self, key: str) -> bool | None:
        """Return whether the embedded Orbit has a page for an id or a key, or None if that is not known."""
        if self._node is None:
            return None
        page = await self._node.page("find", self._query_for_node({"id": key}), SEARCH_TIMEOUT_S - HISTORY_TIMEOUT_S)
        return None if page is None else page.status is HTTPStatus.OK

    async def _find_events_with_key(self, key: str, *, optional: bool) -> list[EventRow]:
        try:
            return [
                _event_row(event) for event in reversed(await find_events_by_key(self._data.queries, self._client, key))
            ]
        except TooLarge:
            # The inbox is too large to search by key. That is no error if the text can also be an id, or if the
            # quarantine or the outbox has something to show for it.
            if optional:
                return []
            raise

    def _content(self, template: str, status: HTTPStatus = HTTPStatus.OK, **values: Any) -> Content:
        common = {
            "name": self._data.settings.consumer_name,
            "position": position_query,
            "task_names": self._task_names,
        }
        return Content(template, common | values, status)

    @property
    def _task_names(self) -> dict[str, str]:
        """The names of the app's Celery tasks, by their names in Orbit."""
        app = self._data.settings.handler
        if not isinstance(app, App) or app.celery is None:
            return {}
        return {name_of(name): name for name in list(app.celery.tasks)}


def position_query(event: StoredEvent) -> str:
    """Return the query string of the link to the events that are older than this one."""
    return f"at={format_time(event.accepted_at)}&id={event.event_id}"


async def _resolved(value: T) -> T:
    """Return a value that is already known, in place of a query in `asyncio.gather`."""
    return value


async def _redirect_to_tasks(_: Request) -> Page:
    return _see_other("tasks/")


async def _redirect_to_top(_: Request) -> Page:
    return _see_other("../")


def _see_other(location: str) -> Page:
    """Like the links, `location` is relative, so that a proxy can serve the pages below any path."""
    return plain(HTTPStatus.SEE_OTHER, {"Location": location})


def _event_row(stored: StoredEvent) -> EventRow:
    return EventRow(stored, summarize_event(stored))


def _charts(tally: Tally, day: DayCounts | None) -> list[Chart]:
    """Draw the last 15 minutes and the last day. Without counts from the database, the day is this process's own."""
    minutes = _process_chart("Last 15 minutes", tally, tally.last_15_minutes, begin="15 min ago", unit="15 s")
    if day is not None:
        return [minutes, _inbox_chart(day)]
    title = "Last 24 hours, since the start"
    return [minutes, _process_chart(title, tally, tally.last_24_hours, begin="24 h ago", unit="15 min")]


def _process_chart(title: str, tally: Tally, periods: PeriodCounter, *, begin: str, unit: str) -> Chart:
    """Draw what this process has counted, with a bar for each period. The last bar is the current, unfinished one."""
    counts = periods.counts(time.monotonic(), tally.totals)
    now = datetime.now(UTC)
    first = now - timedelta(seconds=periods.length_s * len(counts))
    bars = [
        Bar(good, bad, f"{first + index * timedelta(seconds=periods.length_s):%H:%M:%S}")
        for index, (good, bad) in enumerate(counts)
    ]
    return chart(title, bars, begin=begin, unit=unit)


def _inbox_chart(day: DayCounts) -> Chart:
    """Draw what all receivers with this name have stored."""
    bars = [Bar(count or 0, 0, f"{day.begin + index * PERIOD:%H:%M}") for index, count in enumerate(day.counts)]
    title = "Last 24 hours, all receivers" + (" (still counting)" if None in day.counts else "")
    return chart(title, bars, begin="24 h ago", unit="15 min")
