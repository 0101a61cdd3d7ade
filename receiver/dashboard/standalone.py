"""Serve the dashboard for `receiver dashboard`, in a process that consumes nothing.

Each request opens its own connections. So the server starts during an outage, and has nothing to recover after one.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.page.site import Site
from orbit.runtime.monitor import alive
from receiver.dashboard import results, site
from receiver.dashboard.connections import connect
from receiver.dashboard.served import CHANGE_LIMITS_S, as_view, to_response, view_timeout_s
from receiver.dashboard.snapshots import PageData

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from orbit.page.access import Access
    from orbit.page.site import Content
    from orbit.runtime.monitor import Address, Page
    from receiver.dashboard.request import Connections, PageRequest

MAX_CONCURRENT_REQUESTS: Final = 4
"""Further requests wait, which limits the connections to MySQL."""

_LINKS: Final = {"results": "The stored results"}
_PROBES: Final = {"/livez": alive}
"""It asks neither MySQL nor Orbit, because the dashboard is needed most while they are down."""


@asynccontextmanager
async def serve_pages(access: Access, variables: Mapping[str, str]) -> AsyncIterator[Address]:
    """Serve the pages inside this context. Yields the address with its real port. Raises CannotListen."""
    semaphore = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)

    @asynccontextmanager
    async def connect_in_turn(user: str, lookup_s: float) -> AsyncIterator[Connections]:
        async with semaphore, connect(lambda: variables, user, lookup_s) as connections:
            yield connections

    async def send_page(page_request: PageRequest) -> Page:
        within_s = view_timeout_s(page_request)
        connect_as_user = partial(connect_in_turn, page_request.user, within_s - site.OWN_ROWS_S)
        if page_request.path in results.VIEWS:
            page = await site.respond_connected(page_request, connect_as_user, _show_results, within_s)
        else:
            page = await site.respond(page_request, connect_as_user, within_s)
        return to_response(page_request, page)

    views = {f"/{path}": as_view(send_page, access, _LINKS) for path in (*site.PATHS, *results.VIEWS)}
    async with Site("receiver.dashboard", views).served(access, limits_s=CHANGE_LIMITS_S, probes=_PROBES) as bound:
        yield bound


async def _show_results(connections: Connections, request: PageRequest) -> Content:
    async with aclosing(PageData(connections)) as data:
        return await results.VIEWS[request.path](data, request)
