"""`python -m toxiproxy run`: run a command behind a fault proxy, and report what happened."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlsplit

import click

from toxiproxy.choices import CHOICES, MYSQL, Options, WrongOptions, chosen
from toxiproxy.common.faults import End, Fault, UnfiredFault, UnrecognisedTraffic
from toxiproxy.common.journal import Entry, Point
from toxiproxy.mysql.dsn import InvalidDSN, read_dsn
from toxiproxy.mysql.proxy import MySQLProxy
from toxiproxy.websocket.relay import FrameRelay

if TYPE_CHECKING:
    from toxiproxy.common.base import FaultProxy

_PASSED_ON: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
_SHOWN: Final = {
    Point.COMMIT: "the client sends COMMIT in an open transaction",
    Point.COMMIT_OK: "MySQL has committed and answers OK",
    Point.RELEASED: "what was held is delivered",
    Point.UNDELIVERED: "what was held reaches nobody, because the other side has disconnected",
    Point.ERROR: "MySQL answers {command} with error {errno}",
    Point.UNRECOGNISED: "unrecognised traffic: {command}",
    Point.REFUSED: "the client asked for {command}, which the proxy refuses",
    Point.UPSTREAM_REFUSED: "MySQL cannot be reached",
}


@click.group()
def main() -> None:
    """A fault proxy for tests and demos. It reads all traffic in plain text."""


@main.command(context_settings={"ignore_unknown_options": False, "allow_interspersed_args": False})
@click.option("--dsn-env", metavar="NAME", help="The environment variable with the DSN, for faults of MySQL.")
@click.option(
    "--url-env", metavar="NAME", help="The environment variable with the URL, for faults of HTTP and WebSockets."
)
@click.option("--fault", required=True, type=click.Choice(list(CHOICES)), help="See toxiproxy/README.md.")
@click.option(
    "--nth",
    default=1,
    show_default=True,
    type=click.IntRange(min=1),
    help="At which occasion the fault occurs, such as the second COMMIT.",
)
@click.option("--end", type=click.Choice([end.value for end in End]), help="How the connection ends, by default fin.")
@click.option("--delay-ms", type=click.IntRange(min=1), help="How long something is held.")
@click.option("--statement", type=click.IntRange(min=1), help="After which statement of the transaction.")
@click.option("--keep-bytes", type=click.IntRange(min=0, max=10), help="How many bytes of the OK the client gets.")
@click.option("--errno", type=click.IntRange(min=1, max=65535), help="The error number that replaces the OK.")
@click.option("--frame", metavar="TYPE", help="The type of the message, such as event.deliver.")
@click.option("--direction", type=click.Choice(["server", "client"]), help="Who sends the message, by default server.")
@click.option("--answers", metavar="TYPE", help="Only a message that answers one of this type.")
@click.option("--method", metavar="NAME", help="Only the answer to an HTTP request with this method, such as POST.")
@click.option("--slice-bytes", type=click.IntRange(min=1), help="Send everything in pieces of this size.")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def run(
    *,
    dsn_env: str | None,
    url_env: str | None,
    fault: str,
    nth: int,
    slice_bytes: int | None,
    command: tuple[str, ...],
    end: str | None,
    **given: Any,
) -> None:
    """Run COMMAND behind a proxy that injects one fault.

    The exit code is that of COMMAND, or 1 if the fault did not occur.
    """
    try:
        armed = chosen(fault, Options(end=None if end is None else End(end), **given), nth)
    except WrongOptions as error:
        raise click.UsageError(str(error)) from None
    needed, variable, other = ("--dsn-env", dsn_env, url_env) if fault in MYSQL else ("--url-env", url_env, dsn_env)
    if variable is None or other is not None:
        raise click.UsageError(f"{fault} needs {needed}, and not the other one")
    text = os.environ.get(variable)
    if not text:
        raise click.UsageError(f"{variable} is not set")
    try:
        show = partial(_show, CHOICES[fault].happens)
        upstream = (_mysql if fault in MYSQL else _websocket)(text, show, slice_bytes)
    except InvalidDSN as error:
        raise click.UsageError(f"{variable} cannot be used: {error}") from error
    sys.exit(asyncio.run(_run(upstream, variable, fault, armed, command)))


class _Upstream(NamedTuple):
    """Where the proxy forwards to, and what the command gets instead of that address."""

    proxy: FaultProxy
    address: str
    through: Callable[[int], str]


def _mysql(dsn: str, show: Callable[[Entry], None], slice_bytes: int | None) -> _Upstream:
    target = read_dsn(dsn)
    return _Upstream(
        MySQLProxy(target.host, target.port, on_entry=show, slice_bytes=slice_bytes),
        f"{target.host}:{target.port}",
        lambda port: target.through("127.0.0.1", port),
    )


def _websocket(url: str, show: Callable[[Entry], None], slice_bytes: int | None) -> _Upstream:
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port or 80
    except ValueError:
        host, port = None, 0
    if host is None or parts.scheme != "http" or parts.username is not None:
        raise InvalidDSN("it is not of the form http://host:port, and the fault proxy only supports plain text")
    return _Upstream(
        FrameRelay(host, port, on_entry=show, slice_bytes=slice_bytes),
        f"{host}:{port}",
        lambda listening: f"http://127.0.0.1:{listening}{parts.path}",
    )


async def _run(upstream: _Upstream, variable: str, name: str, fault: Fault, command: tuple[str, ...]) -> int:
    code = 1
    try:
        async with upstream.proxy as proxy:
            proxy.arm(fault)
            _say(
                f"proxy on 127.0.0.1:{proxy.port} for {upstream.address}, now in {variable}, plain text only;"
                f" {name} is armed for occasion number {fault.nth}"
            )
            code = await _child(command, os.environ | {variable: upstream.through(proxy.port)})
    except UnfiredFault:
        _say(f"{name} did not occur, because there were fewer than {fault.nth} occasions: this run proves nothing")
        return 1
    except UnrecognisedTraffic as error:
        _say(f"the proxy could not interpret all traffic, so this run proves nothing: {error}")
        return 1
    return code


async def _child(command: tuple[str, ...], environment: dict[str, str]) -> int:
    """Run the command in its own process group, pass signals on to the group, and return its exit code."""
    signals = _Signals()
    loop = asyncio.get_running_loop()
    for number in _PASSED_ON:
        loop.add_signal_handler(number, signals.take, number)
    try:
        process = await asyncio.create_subprocess_exec(*command, env=environment, process_group=0)
        signals.send_to(process.pid)
        code = await process.wait()
    except OSError as error:
        _say(f"{command[0]} cannot be run: {error.strerror}")
        return 127 if isinstance(error, FileNotFoundError) else 126
    finally:
        for number in _PASSED_ON:
            loop.remove_signal_handler(number)
    return code if code >= 0 else 128 - code


class _Signals:
    """Passes signals on to a process group, including those that arrived before the group existed."""

    def __init__(self) -> None:
        self._group: int | None = None
        self._early: list[int] = []

    def take(self, number: int) -> None:
        if self._group is None:
            self._early.append(number)
            return
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._group, number)

    def send_to(self, group: int) -> None:
        self._group = group
        for number in self._early:
            self.take(number)


def _show(happens: str, entry: Entry) -> None:
    if entry.point not in _SHOWN and entry.fired is None:
        return
    words = _SHOWN.get(entry.point, "{point} {command}").format(
        point=entry.point, command=entry.command or "", errno=entry.errno
    )
    fired = f"; {entry.fired} fired: {happens}" if entry.fired is not None else ""
    thread = f" (thread {entry.thread_id})" if entry.thread_id is not None else ""
    _say(f"connection {entry.connection}{thread}: {words.strip()}{fired}")


def _say(text: str) -> None:
    click.echo(f"toxiproxy: {text}", err=True)
