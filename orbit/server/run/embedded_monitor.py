"""The web pages and the metrics of an embedded node. Its parent fetches them, and shows them at its own addresses."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Self

from starlette.responses import Response
from starlette.routing import Route

from orbit.mysql.pool import LanePool
from orbit.protocol.embedded import METRICS_PATH, PAGE_PATH
from orbit.runtime.monitor import Request as PageRequest
from orbit.server.services.access import unauthenticated
from orbit.server.web.auth import is_parent
from orbit.server.web.errors import refuse

if TYPE_CHECKING:
    from starlette.applications import Starlette
    from starlette.requests import Request

    from orbit.mysql.allowance import Allowance
    from orbit.mysql.dsn import DSN
    from orbit.page.site import Site
    from orbit.runtime.monitor import Page
    from orbit.server.platform import Platform
    from orbit.server.run.monitor import Monitor


class ParentRoutes:
    """Adds two routes to a node's application. Until the parent asks, nothing is imported or connected for them."""

    def __init__(self, app: Starlette, dsn: DSN, allowance: Allowance) -> None:
        self._app = app
        self._dsn = dsn
        self._allowance = allowance
        self._platform: Platform = app.state.platform
        self._opened = AsyncExitStack()
        self._monitor: Monitor | None = None
        self._site: Site | None = None
        app.router.routes += [Route(METRICS_PATH, self._metrics), Route(PAGE_PATH + "{path:path}", self._page)]

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._opened.aclose()

    async def _metrics(self, request: Request) -> Response:
        if not is_parent(request.headers, self._platform):
            return refuse(unauthenticated())
        # The parent's own process has metrics with the same names.
        return _response(await self._open_monitor().metrics(of_process=False))

    async def _page(self, request: Request) -> Response:
        if not is_parent(request.headers, self._platform):
            return refuse(unauthenticated())
        asked = PageRequest(f"/{request.path_params['path']}", dict(request.query_params), {})
        return _response(await self._open_site().answer(asked))

    def _open_monitor(self) -> Monitor:
        if self._monitor is None:
            from orbit.server.run.monitor import Monitor  # loads the library of Prometheus

            self._monitor = Monitor(self._platform, self._app.state.sweeper)
            self._opened.push_async_callback(self._monitor.close)
        return self._monitor

    def _open_site(self) -> Site:
        if self._site is None:
            from orbit.server.web.pages.views import Pages  # loads Jinja

            # One lane, so that people who look cannot take more than one connection from the tasks.
            lanes = LanePool(self._dsn, 1, name="page", hosts=self._platform.pool.hosts, allowance=self._allowance)
            self._opened.push_async_callback(lanes.close)
            pages = Pages(self._platform, lanes, self._open_monitor().depths, embedded=True)
            self._opened.push_async_callback(pages.close)
            self._site = pages.site()
        return self._site


def _response(page: Page) -> Response:
    return Response(page.body, page.status, {"Content-Type": page.content_type})
