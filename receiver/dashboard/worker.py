"""Serve the dashboard from inside `receiver consume` or `receiver work`, at the address of `--page`.

The pages run on the receiver's event loop, so a `TimeShare` limits how much of its time they take from the real work.
If Orbit is embedded, its own pages are proxied below tasks/.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, TypeVar

from orbit.mysql.pool import LanePool
from orbit.page.share import TimeShare, following_tasks, uninterrupted
from orbit.page.site import Content, Site
from orbit.runtime.monitor import Page
from orbit.sdk import OrbitClient
from receiver.core.observe.survey import CHECKS_KEY, UNCONFIRMED_AGE_KEY
from receiver.dashboard import results, site
from receiver.dashboard.decisions import see_other
from receiver.dashboard.request import Connections, PageRequest, Unavailable
from receiver.dashboard.served import CHANGE_LIMITS_S, SENDING_S, as_view, to_response, view_timeout_s
from receiver.dashboard.snapshots import PageData
from receiver.embedded.node_client import EmbeddedNodeClient

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping

    from orbit.mysql.transaction import Transaction
    from orbit.page.access import Access
    from orbit.page.site import View
    from orbit.runtime.monitor import Address, Request
    from receiver.core.observe.monitor import Monitor
    from receiver.core.settings import ConsumeSettings

MAX_CONCURRENT_REQUESTS: Final = 2
"""Further requests wait. All share one budget of time, so with many at once, none would finish in time."""

T = TypeVar("T")


@asynccontextmanager
async def serve_pages(
    access: Access, settings: ConsumeSettings, client: OrbitClient, monitor: Monitor
) -> AsyncIterator[Address]:
    """Serve the pages inside this context. Yields the address with its real port. Raises CannotListen."""
    # The pages have their own connections, so that their visitors take none from the storing of events, unless the
    # receiver's total is limited.
    lanes = _UnthrottledPool(
        settings.dsn, size=2, name="receiver-page", hosts=monitor.hosts, allowance=settings.allowance
    )
    connections, share = Connections(settings, client, lanes, instance={}), TimeShare()
    async with lanes, aclosing(PageData(connections, monitor)) as data:
        views = Dashboard(access, connections, monitor, data, share).views()
        pages = Site("receiver.dashboard", views, share, embedded=settings.embedded)
        # Asyncio tasks that a page starts also count against the page's `TimeShare`.
        with following_tasks():
            async with pages.served(access, limits_s=CHANGE_LIMITS_S) as bound:
                yield bound


class _UnthrottledPool(LanePool):
    """A connection pool inside whose transactions a page is not throttled.

    `orbit.page.share` pauses pages that use too much of the event loop's time. A page must not be paused while it has a
    connection or a lock, because the storing of events may be waiting for that.
    """

    async def run(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        async with uninterrupted():
            return await super().run(work, budget_s=budget_s)

    async def read(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        async with uninterrupted():
            return await super().read(work, budget_s=budget_s)


class Dashboard:
    """Translates the server's requests into `PageRequest`s, and renders the answers as whole HTML pages."""

    def __init__(
        self, access: Access, connections: Connections, monitor: Monitor, data: PageData, share: TimeShare
    ) -> None:
        self._connections, self._monitor = connections, monitor
        self._access, self._data, self._share = access, data, share
        self._links = {"results": "The results that this receiver stores"}
        if connections.settings.embedded:
            self._links["tasks/orbit"] = "Inside Orbit"
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)

    def views(self) -> dict[str, View]:
        """Return the function for each path."""
        views = {f"/{path}": as_view(self._send_page, self._access, self._links) for path in site.PATHS}
        views |= {f"/{path}": as_view(self._send_own_page, self._access, self._links) for path in results.VIEWS}
        if self._connections.settings.embedded:
            node = EmbeddedNodeClient(self._connections.settings)
            views |= {
                "/tasks": partial(_redirect, "./"),
                "/tasks/": partial(_redirect, "../"),
                "/tasks/orbit": partial(_proxy_to_node, node, ""),
                "/tasks/find": partial(_proxy_to_node, node, "find"),
            }
        return views

    async def _send_own_page(self, page_request: PageRequest) -> Page:
        """These pages share cached reads with each other and with /readyz, so only their rendering may be paused."""
        view = results.VIEWS[page_request.path](self._data, page_request)
        page, tabs = await asyncio.gather(site.respond_with(page_request, view), self._data.tabs.get())
        await self._share.rest()
        with self._share.step():
            return to_response(page_request, site.with_tabs(page, tabs))

    async def _send_page(self, page_request: PageRequest) -> Page:
        failed_attempts = self._monitor.tally.recent_totals.others
        return await self._share.run(self._make_page(replace(page_request, failed_attempts=failed_attempts)))

    async def _make_page(self, page_request: PageRequest) -> Page:
        within_s = view_timeout_s(page_request)
        # `_connect` has the shorter limit, because it can say more about the reason.
        connect = partial(self._connect, page_request.user, within_s)
        page = await site.respond(page_request, connect, within_s + SENDING_S)
        return to_response(page_request, page)

    @asynccontextmanager
    async def _connect(self, user: str, within_s: float) -> AsyncIterator[Connections]:
        """Yield the connections for one request.

        The request gets its own Orbit client, so that it takes no connection from the receiver.
        """
        settings, receivers_client, lanes, *_ = self._connections
        credentials = receivers_client.credentials  # these may have been rotated
        checks: dict[str, str | None] = {}
        try:
            async with asyncio.timeout(within_s):
                # The `TimeShare` must not pause here, because /readyz may be waiting for the same database check.
                async with uninterrupted():
                    checks = await self._monitor.checks()
                async with (
                    self._semaphore,
                    OrbitClient(settings.url, credentials, on_behalf_of=user or None) as client,
                ):
                    instance = {
                        CHECKS_KEY: dict(checks),
                        UNCONFIRMED_AGE_KEY: self._monitor.health.oldest_doubt_s,
                    }
                    yield Connections(settings, client, lanes, instance)
        except TimeoutError:
            raise Unavailable(_explain_timeout(checks)) from None


async def _redirect(location: str, _: Request) -> Page:
    return see_other(location)


async def _proxy_to_node(node: EmbeddedNodeClient, path: str, request: Request) -> Content | Page:
    page = await node.page(path, request.query)
    return page or Content("restarting.html", {}, HTTPStatus.SERVICE_UNAVAILABLE)


def _explain_timeout(checks: Mapping[str, str | None]) -> str:
    if failing := "; ".join(f"{name}: {problem}" for name, problem in checks.items() if problem):
        return f"There was no answer in time. These checks of the receiver fail: {failing}."
    return "The database or Orbit has not answered in time, or this receiver has too many visitors."
