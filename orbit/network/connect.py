"""Open a TCP connection to the first address of a host that answers (Happy Eyeballs, RFC 8305).

A host name can have several addresses, such as ::1 and 127.0.0.1, and packets to one of them may get lost. asyncio's
`create_connection` can do the same, but that of uvloop cannot.
"""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import socket
from collections import deque
from collections.abc import Iterable
from itertools import chain, zip_longest
from typing import Any, Final, TypeAlias

NEXT_AFTER_S: Final = 0.25
"""How long to wait for one address before the next one is tried too."""

Address: TypeAlias = tuple[int, Any]
"""The family and the address for `connect(2)`."""

_NO_WAY: Final = frozenset({errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT})


async def connect(host: str, port: int) -> socket.socket:
    """Return a connected, non-blocking socket with keepalive. There is no time limit. Safe to cancel.

    Raises OSError. If all addresses failed, this is the error of the first one that this machine has a route to.
    """
    waiting = deque(await _addresses(host, port))
    trying: set[asyncio.Task[socket.socket]] = set()
    failures: list[OSError] = []
    try:
        while waiting or trying:
            if waiting:
                trying.add(asyncio.create_task(_connect(*waiting.popleft()), name=f"connect to {host}"))
            ended, _ = await asyncio.wait(
                trying, timeout=NEXT_AFTER_S if waiting else None, return_when=asyncio.FIRST_COMPLETED
            )
            for task in ended:
                trying.discard(task)
                failure = task.exception()
                if failure is None:
                    return task.result()
                if not isinstance(failure, OSError):
                    raise failure
                failures.append(failure)
    finally:
        for task in trying:
            task.cancel()
            task.add_done_callback(_discard)
    raise next((failure for failure in failures if failure.errno not in _NO_WAY), failures[0])


def alternate(addresses: Iterable[Address]) -> list[Address]:
    """Return the addresses in their order, but with the families in turn (RFC 8305 section 4)."""
    families: dict[int, list[Address]] = {}
    for address in addresses:
        families.setdefault(address[0], []).append(address)
    return [address for address in chain.from_iterable(zip_longest(*families.values())) if address is not None]


async def _addresses(host: str, port: int) -> list[Address]:
    try:
        family = socket.AF_INET6 if ipaddress.ip_address(host).version == 6 else socket.AF_INET
    except ValueError:
        pass
    else:
        if "%" not in host:
            return [(family, (host, port))]
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError:  # the name has an empty or too long part
        raise socket.gaierror(socket.EAI_NONAME, "not a host name") from None
    return alternate((family, address) for family, _, _, _, address in found)


async def _connect(family: int, address: Any) -> socket.socket:
    link = socket.socket(family, socket.SOCK_STREAM)
    try:
        link.setblocking(False)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        await asyncio.get_running_loop().sock_connect(link, address)
    except BaseException:
        link.close()
        raise
    return link


def _discard(task: asyncio.Task[socket.socket]) -> None:
    """Close the connection of an address that answered too late."""
    if not task.cancelled() and task.exception() is None:
        task.result().close()
