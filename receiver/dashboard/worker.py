"""Serve the dashboard from inside `receiver consume` or `receiver work`, at the address of `--page`.

The pages run on the receiver's event loop, so a `TimeShare` limits how much of its time they take from the real work.
If Orbit is embedded, its own pages are proxied below tasks/.
"""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from orbit.page.access import CSRF_FIELD, user_of
from orbit.page.share import TimeShare, following_tasks, uninterrupted
from orbit.page.site import Content, Site
from orbit.runtime.monitor import EXCHANGE_S, Page
from orbit.sdk import OrbitClient
from receiver.dashboard import results, site
from receiver.dashboard.decisions import see_other
from receiver.dashboard.frame import render_in_frame
from receiver.dashboard.request import Connections, PageRequest, Unavailable
from receiver.dashboard.snapshots import PageData
from receiver.observe.survey import CHECKS_KEY, UNCONFIRMED_AGE_KEY

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from orbit.page.access import Access
    from orbit.page.site import View
    from orbit.runtime.monitor import Address, Request
    from receiver.observe.embedded_node import EmbeddedNodeClient
    from receiver.observe.monitor import Monitor
    from receiver.settings import ConsumeSettings

READ_TIMEOUT_S: Final = EXCHANGE_S - 0.5
"""A little less than the server's limit for a request, which leaves time to render the page and send it."""
MAX_CONCURRENT_REQUESTS: Final = 2
"""Further requests wait. All share one budget of time, so with many at once, none would finish in time."""

_NO_BUTTONS: Final = "For buttons, add --page-buttons, and a password in RECEIVER_PAGE_TOKEN."
_OWN_VIEWS: Final = {"results": results.newest, "events": results.older}


@asynccontextmanager
async def serve_pages(
    access: Access, settings: ConsumeSettings, client: OrbitClient, monitor: Monitor
) -> AsyncIterator[Address]:
    """Serve the pages inside this context. Yields the address with its real port. Raises CannotListen."""
    data, share = PageData(settings, client, monitor), TimeShare()
    views = Dashboard(access, data, client, share).views()
    pages = Site("receiver.dashboard", views, share, embedded=monitor.node is not None)
    try:
        # Asyncio tasks that a page starts also count against the page's `TimeShare`.
        with following_tasks():
            async with pages.served(access) as bound:
                yield bound
    finally:
        await data.close()


class Dashboard:
    """Translates the server's requests into `PageRequest`s, and renders the answers as whole HTML pages."""

    def __init__(self, access: Access, data: PageData, client: OrbitClient, share: TimeShare) -> None:
        self._client = client
        self._access, self._data, self._share = access, data, share
        self._links = {"results": "The results that this receiver stores"}
        if data.monitor.node is not None:
            self._links["tasks/orbit"] = "Inside Orbit"
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)

    def views(self) -> dict[str, View]:
        """Return the function for each path."""
        views: dict[str, View] = {f"/{path}": self._send_page for path in site.PATHS}
        views |= {f"/{path}": self._send_own_page for path in _OWN_VIEWS}
        if (node := self._data.monitor.node) is not None:
            views |= {
                "/tasks": partial(_redirect, "./"),
                "/tasks/": partial(_redirect, "../"),
                "/tasks/orbit": partial(_proxy_to_node, node, ""),
                "/tasks/find": partial(_proxy_to_node, node, "find"),
            }
        return views

    async def _send_own_page(self, request: Request) -> Page:
        """These pages share cached reads with each other and with /readyz, so only their rendering may be paused."""
        page_request = self._to_page_request(request)
        page = await site.respond_with(page_request, _OWN_VIEWS[page_request.path](self._data, page_request))
        await self._share.rest()
        with self._share.step():
            return page if isinstance(page, Page) else render_in_frame(site.render(page))

    async def _send_page(self, request: Request) -> Page:
        return await self._share.run(self._make_page(self._to_page_request(request)))

    def _to_page_request(self, request: Request) -> PageRequest:
        has_buttons = self._access.has_buttons
        return PageRequest(
            path=request.path.removeprefix("/"),
            fields={**request.query, **(request.form or {})},
            is_post=request.form is not None,
            user=user_of(request),
            may_change=has_buttons,
            read_only_reason="" if has_buttons else _NO_BUTTONS,
            csrf=(CSRF_FIELD, self._access.csrf) if has_buttons else ("", ""),
            machinery=self._links,
            failed_attempts=self._data.monitor.tally.recent_totals.others,
        )

    async def _make_page(self, page_request: PageRequest) -> Page:
        # `_connect` has a shorter limit, because it can say more about the reason.
        page = await site.respond(page_request, partial(self._connect, page_request.user), within_s=EXCHANGE_S)
        if isinstance(page, Page):
            return page
        fragment = site.render(page)
        # The first page always has status 200. Otherwise, a proxy that probes it would hide it during an outage.
        return render_in_frame(fragment if page_request.path else fragment._replace(status=HTTPStatus.OK))

    @asynccontextmanager
    async def _connect(self, user: str) -> AsyncIterator[Connections]:
        """Yield the connections for one request.

        The request gets its own Orbit client, so that it takes no connection from the receiver.
        """
        settings, credentials = self._data.settings, self._client.credentials  # these may have been rotated
        checks: dict[str, str | None] = {}
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                # The `TimeShare` must not pause here, because /readyz may be waiting for the same database check.
                async with uninterrupted():
                    checks = await self._data.monitor.checks()
                async with (
                    self._semaphore,
                    OrbitClient(settings.url, credentials, on_behalf_of=user or None) as client,
                ):
                    instance = {
                        CHECKS_KEY: dict(checks),
                        UNCONFIRMED_AGE_KEY: self._data.monitor.health.oldest_doubt_s,
                    }
                    yield Connections(settings, client, self._data.lanes, instance)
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
