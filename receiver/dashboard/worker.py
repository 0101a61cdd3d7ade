"""Serve the dashboard from inside a worker, at the address of `receiver work --page`.

The same server also has the receiver's diagnostic pages (`receiver.observe.page`), to which the dashboard links. All
pages run on the worker's event loop, so a `TimeShare` limits how much of its time they can take from the real work.
"""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from orbit.page.access import CSRF_FIELD, user_of
from orbit.page.share import TimeShare, following_tasks, uninterrupted
from orbit.runtime.monitor import EXCHANGE_S, Page
from orbit.sdk import OrbitClient
from receiver.dashboard import site
from receiver.dashboard.frame import render_in_frame
from receiver.dashboard.request import Connections, PageRequest, Unavailable
from receiver.observe.page.data import PageData
from receiver.observe.page.views import ReceiverPages
from receiver.observe.survey import CHECKS_KEY, UNCONFIRMED_AGE_KEY

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from orbit.page.access import Access
    from orbit.page.site import View
    from orbit.runtime.monitor import Address, Request
    from receiver.observe.monitor import Monitor
    from receiver.settings import ConsumeSettings

READ_TIMEOUT_S: Final = EXCHANGE_S - 0.5
"""A little less than the server's limit for a request, which leaves time to render the page and send it."""
MAX_CONCURRENT_REQUESTS: Final = 2
"""Further requests wait. All share one budget of time, so with many at once, none would finish in time."""

_NO_BUTTONS: Final = "For buttons, start the worker with --page-buttons, and a password in RECEIVER_PAGE_TOKEN."


@asynccontextmanager
async def serve_pages(
    access: Access, settings: ConsumeSettings, client: OrbitClient, monitor: Monitor
) -> AsyncIterator[Address]:
    """Serve the pages inside this context. Yields the address with its real port. Raises CannotListen."""
    data, share = PageData(settings, client, monitor), TimeShare()
    diagnostic_pages = ReceiverPages(data, client, behind_dashboard=True)
    dashboard = Dashboard(access, data, client, share, diagnostic_pages.links)
    try:
        # Asyncio tasks that a page starts also count against the page's `TimeShare`.
        with following_tasks():
            async with diagnostic_pages.site(dashboard.views(), share).served(access) as bound:
                yield bound
    finally:
        await data.close()


class Dashboard:
    """Translates the server's requests into `PageRequest`s, and renders the answers as whole HTML pages."""

    def __init__(
        self, access: Access, data: PageData, client: OrbitClient, share: TimeShare, diagnostic_links: Mapping[str, str]
    ) -> None:
        self._client = client
        self._access, self._data, self._share, self._diagnostic_links = access, data, share, diagnostic_links
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)

    def views(self) -> dict[str, View]:
        """Return the function for each path."""
        return {f"/{path}": self._send_page for path in site.PATHS}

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
            machinery=self._diagnostic_links,  # the dashboard's page "The machinery" shows these links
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


def _explain_timeout(checks: Mapping[str, str | None]) -> str:
    if failing := "; ".join(f"{name}: {problem}" for name, problem in checks.items() if problem):
        return f"There was no answer in time. These checks of the worker fail: {failing}."
    return "The database or Orbit has not answered in time, or this worker has too many visitors."
