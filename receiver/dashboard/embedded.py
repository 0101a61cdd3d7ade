"""Reach an embedded Orbit without a port or a child process, so that the pages also work when no worker runs."""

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
    """A client needs the `transport`. It also needs a `url`, but nothing connects to that."""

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
    if choice.settle("embedded") != "embedded":
        raise Unavailable("this process has imported the server of a separate Orbit, so it cannot use an embedded one")
    from orbit.server.run.in_process import Unusable, running  # only now, because it compiles its statements

    advice.embedded = True
    try:
        async with running(dsn, variables, lanes=lanes, name=name) as node:
            yield InProcessNode(to_application(node.app), node.token, node.queue_id, node.pool)
    except Unusable as error:
        raise Unavailable(str(error)) from None
