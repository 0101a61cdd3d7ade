"""Run an embedded Orbit's API inside this process, for the duration of one dashboard request.

The dashboard calls the server's code directly, without a port or a child process, so that the pages also work when no
worker runs.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from orbit.runtime import advice
from orbit.sdk.http.transport import to_application
from orbit.server.records import choice
from receiver.dashboard.request import Unavailable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from orbit.mysql.dsn import DSN
    from orbit.mysql.pool import LanePool
    from orbit.protocol.json.values import Secret
    from orbit.sdk.http.transport import Transport


@dataclass(slots=True)
class InProcessNode:
    """What an `OrbitClient` needs to call the node. It requires a `url`, but only the `transport` is used."""

    transport: Transport
    token: Secret
    queue_id: str
    pool: LanePool
    url: str = "http://127.0.0.1:1"


@asynccontextmanager
async def open_in_process_node(
    dsn: DSN, variables: Mapping[str, str], *, lanes: int, name: str
) -> AsyncIterator[InProcessNode]:
    """Yield a node with its own token. Raises Unavailable, DatabaseError and SettingsError. Safe to cancel."""
    # The server's SQL differs between an embedded Orbit and a separate one, and is built when its modules are imported.
    # So a process can only have one kind. `settle` chooses it unless that was done before, and returns the choice.
    if choice.settle("embedded") != "embedded":
        raise Unavailable("this process has imported the server of a separate Orbit, so it cannot use an embedded one")
    from orbit.server.run.in_process import Unusable, running  # its SQL depends on that choice

    # From now on, error messages in this process give the advice that fits an embedded Orbit.
    advice.embedded = True
    try:
        async with running(dsn, variables, lanes=lanes, name=name) as node:
            yield InProcessNode(to_application(node.app), node.token, node.queue_id, node.pool)
    except Unusable as error:
        raise Unavailable(str(error)) from None
