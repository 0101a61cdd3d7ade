"""An embedded Orbit for the length of one web request, in the caller's event loop.

It has no socket and does nothing in the background. The workers' nodes notice its changes like those of any other node.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.pool import LanePool
from orbit.protocol.json.values import Secret
from orbit.runtime.logs import log_info_as_debug
from orbit.server.platform import Platform
from orbit.server.records.fence import LOADING
from orbit.server.records.migrate import UnknownSchema
from orbit.server.run.app import create_app
from orbit.server.run.fence import Fence
from orbit.server.run.lease import limits_for
from orbit.server.run.startup import UnfitServer, check_embedded
from orbit.server.services.embedded import NotInstalled
from orbit.server.wake import Wake

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from starlette.applications import Starlette

    from orbit.mysql.dsn import DSN

_LOADING: Final = (
    "a backup is being loaded into the database, so wait until that is over. If none is, run: receiver status"
)


class Unusable(Exception):
    """A dump is half loaded, a migration is missing, or the server is unfit. The message says what to do."""


@dataclass(frozen=True, slots=True)
class Node:
    """`app` answers requests with `token`. The caller may use `pool` too, and is then stopped by a restore as well."""

    app: Starlette
    token: Secret
    queue_id: str
    pool: LanePool


@asynccontextmanager
async def running(dsn: DSN, variables: Mapping[str, str], *, lanes: int, name: str) -> AsyncIterator[Node]:
    """Check the database, and yield a node. Raises Unusable, DatabaseError and SettingsError. Safe to cancel."""
    # The site's log has a line for its own request. Ours would only repeat what the page says.
    log_info_as_debug("orbit.server.run.app", "orbit.server.web.errors", "orbit.server.web.http.endpoint")
    limits, token = limits_for(variables, embedded=True), Secret.new()
    fence = Fence(on_restore=lambda: None)  # it refuses all further commits, and nothing here outlives the request
    async with LanePool(dsn, lanes, name=name, hosts=Hosts(dsn.hosts, guard=fence.guard)) as pool:
        try:
            queue_id = await check_embedded(pool)
        except (UnknownSchema, UnfitServer, NotInstalled) as error:
            # The steps for a load that has failed are not for somebody who only has a browser.
            raise Unusable(_LOADING if str(error) == LOADING else str(error)) from None
        app = create_app(Platform(pool=pool, wake=Wake(), limits=limits, parent_token=token), background=False)
        async with app.router.lifespan_context(app):
            yield Node(app, token, queue_id, pool)
