"""What the child process of an embedded Orbit does: migrate the tables, or run a node on its parent's socket."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import threading
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
import uvloop

from orbit.mysql.allowance import Allowance
from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.dsn import DSN, InvalidDSN
from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.protocol.embedded import RESTORED, CurrentDSN, Done, Failed, Migrate
from orbit.protocol.json.values import Secret
from orbit.runtime import advice
from orbit.runtime.garbage import collect_less_often
from orbit.runtime.logs import log_info_as_debug
from orbit.runtime.process.lifetime import FAILURE, exit_now
from orbit.runtime.process.loop import cancelled_at_exit, run
from orbit.runtime.settings import Environment, SettingsError
from orbit.server.platform import Platform
from orbit.server.records.migrate import MigrationError, UnknownSchema, migrate
from orbit.server.run.app import create_app
from orbit.server.run.bootstrap import administer
from orbit.server.run.embedded_monitor import ParentRoutes
from orbit.server.run.fence import Fence, refuse_load
from orbit.server.run.lease import limits_for
from orbit.server.run.serve import server
from orbit.server.run.startup import UnfitServer, check_embedded
from orbit.server.services import embedded
from orbit.server.wake import Wake

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Future

    from orbit.protocol.embedded import Answer, Request, Serve

CLIENTS: Final = 500
"""Only the parent has the token, and it needs far fewer connections."""
OTHERS_S: Final = 0.3
"""Each worker has a node, so their queries add up on the application's server. A node gives a new task to its own
worker at once, and the others only have to notice what that one cannot take."""
CREDENTIAL_CHECK_S: Final = 60.0
"""The parent's token is not revoked. It ends with the parent."""

_ROUTINE: Final = (
    "orbit.server.run.app",
    "orbit.server.web.sessions.consumer",
    "orbit.server.web.sessions.socket",
    "orbit.server.web.sessions.worker",
)
"""These loggers tell how the node talks with its parent, in a log that people read for their tasks."""

_EXPECTED: Final = (DatabaseError, MigrationError, UnfitServer, UnknownSchema, embedded.NotInstalled)


class _ParentLogins:
    """Asks the parent how to log in to MySQL, before each new connection. Any thread can use it."""

    def __init__(self, descriptor: int) -> None:
        self._link = socket.socket(fileno=descriptor)
        self._link.setblocking(True)
        self._lines = self._link.makefile("rb")
        self._turn = threading.Lock()

    def ask(self) -> str:
        """Return the DSN with its present password. This blocks until the parent answers. Raises ValueError."""
        with self._turn, suppress(OSError):
            self._link.sendall(b"\n")
            if (line := self._lines.readline()).endswith(b"\n"):
                return msgspec.json.decode(line, type=CurrentDSN).text
        raise ValueError("the node's parent has ended")


def fulfil(request: Request, answer: Callable[[Answer], None], parent_left: Future[None]) -> int:
    """Do what the parent has asked for, answer once, and return the exit code."""
    try:
        environment, name = Environment(os.environ), request.dsn_variable
        dsn = DSN.parse(environment.secret(name), source=name, again=environment.again(name))
        if request.logins is not None:
            dsn = dsn.following(_ParentLogins(request.logins).ask, "the node's parent")
        if isinstance(request, Migrate):
            answer(Done(_migrate(dsn, check=request.check)))
        else:
            advice.program, advice.embedded = request.program, True
            collect_less_often()
            run(_serve(dsn, request, answer, parent_left), new_loop=uvloop.new_event_loop)
    except (SettingsError, InvalidDSN) as error:
        answer(Failed(str(error), wrong_setting=True))
        return FAILURE
    except _EXPECTED as error:
        answer(Failed(str(error)))
        return FAILURE
    return 0


def _migrate(dsn: DSN, *, check: bool) -> str:
    """Return the id of the queue."""
    if check:
        run(_check_fence(dsn))
    else:
        migrate(dsn)
    return run(administer(dsn, embedded.queue_id if check else embedded.install))


async def _check_fence(dsn: DSN) -> None:
    async with LanePool(dsn, 1, name="check") as pool:
        await refuse_load(pool)


async def _serve(dsn: DSN, request: Serve, answer: Callable[[Answer], None], parent_left: Future[None]) -> None:
    limits = limits_for(os.environ, embedded=True)
    limits = replace(limits, connections=CLIENTS, node_others_s=OTHERS_S, credential_check_s=CREDENTIAL_CHECK_S)
    log_info_as_debug(*_ROUTINE)
    if request.log_level != "DEBUG":
        # The parent says when it starts and stops, and it has made every request itself.
        for name in ("uvicorn", "orbit.server.web.http.endpoint"):
            logging.getLogger(name).setLevel(logging.WARNING)
    fence = Fence(partial(exit_now, RESTORED))
    hosts, allowance = Hosts(dsn.hosts, guard=fence.guard), Allowance(request.connections)
    # Each lane also needs a connection to read, and the poller has one. The page takes the place of an unused one.
    lanes = max(1, (request.connections - 1) // 2)
    async with LanePool(dsn, lanes, name="node", hosts=hosts, allowance=allowance) as pool:
        queue_id = await check_embedded(pool, waits=request.background)
        platform = Platform(pool=pool, wake=Wake(), limits=limits, parent_token=Secret(request.token))
        app = create_app(platform, background=request.background)
        node = server(app, limits, lambda _: answer(Done(queue_id)))

        def stop(_: object) -> None:
            platform.draining.set()
            node.should_exit = True

        asyncio.wrap_future(parent_left).add_done_callback(stop)
        # The connections that a burst has left go back to the application, which has the same account. One more than
        # usual stays for the poller.
        with socket.socket(fileno=request.listener) as listening, allowance.keeping_one_more():
            async with (
                cancelled_at_exit(asyncio.create_task(allowance.close_spare(), name="spare connections")),
                ParentRoutes(app, dsn, allowance),
                fence.raising(pool) if request.background else nullcontext(),
            ):
                await node.serve(sockets=[listening])
