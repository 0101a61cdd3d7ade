"""Tell systemd that a service is ready, still works, or stops (sd_notify(3)). Without systemd, nothing happens."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Final

from orbit.runtime.process.loop import cancelled_at_exit

READY: Final = "READY=1"
STOPPING: Final = "STOPPING=1"
ALIVE: Final = "WATCHDOG=1"

_PER_LIMIT: Final = 10
"""Messages in the watchdog's time. With the usual two, one that is left out would already end the service."""


def notify(state: str, variables: Mapping[str, str] = os.environ) -> None:
    """Send one message, if the process has a NOTIFY_SOCKET. Never waits and never fails."""
    address = variables.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as link:
        link.setblocking(False)
        link.connect(address)
        link.send(state.encode())


def watchdog_s(variables: Mapping[str, str] = os.environ) -> float | None:
    """Return how often systemd wants to hear from this process in seconds, or None (sd_watchdog_enabled(3))."""
    if variables.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    text = variables.get("WATCHDOG_USEC", "")
    return int(text) / 1e6 if text.isascii() and text.isdecimal() and int(text) > 0 else None


@asynccontextmanager
async def watched(
    stopping: asyncio.Event, variables: Mapping[str, str] = os.environ, *, stalled: Callable[[], object] = lambda: None
) -> AsyncIterator[None]:
    """Inside this context, tell systemd that the event loop still works, and when `stopping` is set.

    Enter it when the service is ready. While the event loop hangs, or `stalled()` is true, systemd gets no message. If
    that lasts, it restarts the service.
    """
    notify(READY, variables)
    tasks = [asyncio.create_task(_say_stopping(stopping, variables), name="systemd-stopping")]
    if (limit_s := watchdog_s(variables)) is not None:
        tasks.append(asyncio.create_task(_say_alive(limit_s / _PER_LIMIT, variables, stalled), name="systemd-watchdog"))
    async with cancelled_at_exit(*tasks):
        yield


async def _say_stopping(stopping: asyncio.Event, variables: Mapping[str, str]) -> None:
    await stopping.wait()
    notify(STOPPING, variables)


async def _say_alive(every_s: float, variables: Mapping[str, str], stalled: Callable[[], object]) -> None:
    while True:
        if not stalled():
            notify(ALIVE, variables)
        await asyncio.sleep(every_s)
