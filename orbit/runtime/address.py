"""The address at which a process listens, as it is typed: HOST:PORT."""

from __future__ import annotations

from typing import NamedTuple


class Address(NamedTuple):
    """Where to listen. Port 0 means any free port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"


class GivenAddress(Address):
    """An address that knows where the user has given it."""

    source: str
    """The option, and its variable if it has one."""


def cannot_listen(address: Address, reason: str | None) -> str:
    """Return the message for an address that cannot be used. A process can have several, so it says which to change."""
    where = f" (the address in {address.source})" if isinstance(address, GivenAddress) else ""
    return f"cannot listen on {address}: {reason}{where}"


def parse_address(text: str) -> Address:
    """Read HOST:PORT, with brackets around an IPv6 address. Raises ValueError with the rule."""
    host, colon, port = text.rpartition(":")
    if not colon or not host or not (port.isascii() and port.isdecimal() and int(port) <= 65535):
        raise ValueError("must be HOST:PORT")
    return Address(host.removeprefix("[").removesuffix("]"), int(port))
