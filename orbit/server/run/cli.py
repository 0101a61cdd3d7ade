"""`orbit serve`: run one Orbit node. `orbit.cli` finds it here."""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import click
import uvloop

from orbit.mysql.errors import DatabaseError
from orbit.mysql.locks import outlast_locks
from orbit.mysql.pool import LanePool
from orbit.page.access import read_access
from orbit.protocol.limits import KIB, Limits
from orbit.runtime.address import cannot_listen
from orbit.runtime.garbage import collect_less_often
from orbit.runtime.logs import configure_logging, get_logger
from orbit.runtime.monitor import CannotListen
from orbit.runtime.output import OutputFailed, write_lines
from orbit.runtime.process import systemd
from orbit.runtime.process.loop import run
from orbit.runtime.settings import SettingsError
from orbit.runtime.shutdown import Shutdown, shutdown_signals
from orbit.server.platform import Platform
from orbit.server.records.migrate import UnknownSchema, check_collations, check_schema
from orbit.server.run.app import create_app
from orbit.server.run.command import FAILURE, USAGE, database, fail
from orbit.server.run.lease import LENGTH, SEPARATE, VARIABLE
from orbit.server.run.monitor import monitored
from orbit.server.run.serve import GRACE_S, Server, listener, server
from orbit.server.run.startup import UnfitServer, check_binary_log, check_server
from orbit.server.wake import Wake
from orbit.server.web.pages import views
from orbit.terminal.durations import in_words
from orbit.terminal.options import AddressOption

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractAsyncContextManager
    from datetime import timedelta
    from typing import Never, TypeAlias

    from orbit.mysql.dsn import DSN
    from orbit.runtime.monitor import Address
    from orbit.server.run.monitor import ServePage
    from orbit.server.run.sweep import Sweeper

    Watched: TypeAlias = Callable[[Platform, Sweeper], AbstractAsyncContextManager[None]]

DEFAULT_LANES: Final = 8
STOP_S: Final = GRACE_S + 5.0
"""How long the node may take to stop after a signal: the requests in progress, and the connections to the database."""

_log: Final = get_logger(__name__)


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--listen", type=AddressOption(), default="127.0.0.1:8080", show_default=True, help="Port 0 means any free port."
)
@click.option(
    "--metrics",
    type=AddressOption(),
    envvar="ORBIT_METRICS",
    show_envvar=True,
    help="Answer requests for /metrics at this address, such as 127.0.0.1:9465. Off by default.",
)
@click.option(
    "--page",
    type=AddressOption(),
    envvar="ORBIT_PAGE",
    show_envvar=True,
    help="Show operators the state of all queues in a browser at this address, such as 127.0.0.1:9481. Off by default.",
)
@click.option(
    "--lease",
    type=LENGTH,
    default=in_words(SEPARATE),
    show_default=True,
    envvar=VARIABLE,
    show_envvar=True,
    help="The length of a task's lease, from 10s to 1h. With a longer one, running tasks outlast a longer outage, "
    "and the tasks of a dead worker wait longer.",
)
@click.option(
    "--lanes",
    default=DEFAULT_LANES,
    show_default=True,
    type=click.IntRange(min=1, max=1000),
    help="Maximum number of transactions at a time. There can be twice as many database connections, and a few more.",
)
@click.option(
    "--max-connections",
    default=Limits().connections,
    show_default=True,
    type=click.IntRange(min=20, max=1_000_000),
    help="Maximum number of connections from clients. If all are used, a new one replaces an idle one.",
)
@click.option(
    "--max-head-bytes",
    default=Limits().head_bytes,
    show_default=True,
    type=click.IntRange(min=8 * KIB, max=1024 * KIB),
    help="Maximum size of a request's head, which is everything before its body.",
)
@click.option(
    "--max-head-lines",
    default=Limits().head_lines,
    show_default=True,
    type=click.IntRange(min=20, max=10_000),
    help="Maximum number of header lines in a request.",
)
@click.option(
    "--log-level",
    default="INFO",
    show_default=True,
    type=click.Choice(["DEBUG", "INFO", "WARNING", "ERROR"], case_sensitive=False),
    help="The lowest level that is logged.",
)
def serve(
    *,
    listen: Address,
    metrics: Address | None,
    page: Address | None,
    lease: timedelta,
    lanes: int,
    max_connections: int,
    max_head_bytes: int,
    max_head_lines: int,
    log_level: str,
) -> None:
    """Run one Orbit node until SIGTERM or SIGINT.

    It prints orbit_listening=URL when it is ready. Set ORBIT_MYSQL_DSN to its database, or ORBIT_MYSQL_DSN_FILE to a
    file with the DSN. The database must have the schema of this version (orbit-admin migrate). The node does not
    encrypt connections: listen on a loopback address, and use a proxy with TLS in front of it.

    The page shows the tasks of all applications, and needs a password in ORBIT_PAGE_TOKEN.
    """
    dsn = database()
    served = None if page is None else _page(page, dsn)
    limits = Limits(
        connections=max_connections,
        head_bytes=max_head_bytes,
        head_lines=max_head_lines,
        task_lease_s=lease.total_seconds(),
    )
    configure_logging(log_level.upper())
    collect_less_often()
    raise SystemExit(
        run(
            _serve(dsn, listen, partial(monitored, metrics=metrics, page=served), lanes, limits),
            new_loop=uvloop.new_event_loop,
        )
    )


def _page(address: Address, dsn: DSN) -> ServePage:
    """Return what serves the page. Ends the command with 2 without a password."""
    try:
        return partial(views.page, read_access(address, os.environ, "ORBIT_PAGE_TOKEN"), dsn)
    except SettingsError as error:
        fail(str(error), USAGE)


async def _serve(dsn: DSN, listen: Address, watched: Watched, lanes: int, limits: Limits) -> int:
    pool = LanePool(dsn, lanes, name="node")
    platform = Platform(pool=pool, wake=Wake(), limits=limits)
    try:
        with shutdown_signals(STOP_S, _late) as shutdown:
            try:
                if not await shutdown.unless(outlast_locks(partial(_check, pool, dsn), _log_wait)):
                    return 0
            except (UnfitServer, UnknownSchema, DatabaseError) as error:
                _fail(str(error))
            try:
                listening = listener(*listen)
            except OSError as error:
                _fail(cannot_listen(listen, error.strerror))
            with listening:
                return await _run(platform, listening, watched, shutdown)
    except CannotListen as error:
        _fail(str(error))
    finally:
        await pool.close()


def _fail(reason: str) -> Never:
    """End the node. The plain line is for people. Programs that read the log expect an object in each line."""
    _log.error("ended by an error", reason=reason)
    fail(reason, FAILURE)


def _log_wait(reason: str) -> None:
    _log.warning("waiting to start", service="database", reason=reason)


async def _check(pool: LanePool, dsn: DSN) -> None:
    await check_server(pool)
    await check_schema(pool)
    await check_collations(pool)
    await check_binary_log(dsn)


async def _run(platform: Platform, listening: socket.socket, watched: Watched, shutdown: Shutdown) -> int:
    unsaid: list[OutputFailed] = []
    listens = asyncio.Event()

    def say(url: str) -> None:
        listens.set()
        try:
            write_lines(f"orbit_listening={url}")
        except OutputFailed as error:
            # Somebody who closes stdout does not want the line. Somebody who redirects it waits for the line.
            if not error.closed:
                unsaid.append(error)
                node.should_exit = True

    app = create_app(platform)
    node = server(app, platform.limits, say)
    async with watched(platform, app.state.sweeper):
        helpers = (
            asyncio.create_task(_stop_when_asked(node, platform, shutdown), name="stop"),
            asyncio.create_task(_tell_systemd(listens, shutdown.drain), name="systemd"),
        )
        try:
            await node.serve(sockets=[listening])
        finally:
            for task in helpers:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task
    if unsaid:
        raise unsaid[0]
    return 0 if node.started else FAILURE


async def _tell_systemd(ready: asyncio.Event, stopping: asyncio.Event) -> None:
    await ready.wait()
    async with systemd.watched(stopping):
        await asyncio.Event().wait()


def _late(signals: int) -> int:
    _log.warning("stopped before all requests were answered", signals=signals)
    return 0


async def _stop_when_asked(node: Server, platform: Platform, shutdown: Shutdown) -> None:
    await shutdown.drain.wait()
    platform.draining.set()
    node.should_exit = True
    await shutdown.hard.wait()
    node.force_exit = True
