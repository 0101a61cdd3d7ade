"""Replace the address in a DSN by the proxy's address. The rest of the text does not change."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import parse_qsl

_FORM: Final = re.compile(
    r"mysql(?:\+\w+)?://(?P<user>(?:[^/?#]*@)?)(?P<hosts>[^/?#@]+)(?P<path>/[^?#]*)?(?P<query>\?[^#]*)?", re.ASCII
)
_HOST: Final = re.compile(r"(?P<name>\[[^\]]+\]|[^\[\]:]+)(?::(?P<port>[0-9]{1,5}))?")
_DEFAULT_PORT: Final = 3306


class InvalidDSN(ValueError):
    """The DSN cannot be used. The message gives the reason and never contains a part of the DSN."""


@dataclass(frozen=True, slots=True)
class Target:
    """The address in a DSN, and the text before and after it."""

    host: str
    port: int
    _before: str = field(repr=False)
    _after: str = field(repr=False)

    def through(self, host: str, port: int) -> str:
        """Return the DSN with another address, which replaces all hosts."""
        return f"{self._before}{host}:{port}{self._after}"


def read_dsn(text: str) -> Target:
    """Find the (first) address in `mysql://user:password@host:port[,host:port…]/database`.

    Raises InvalidDSN, also for a DSN with TLS, because the proxy only supports plain text.
    """
    match = _FORM.fullmatch(text)
    if match is None:
        raise InvalidDSN("it is not of the form mysql://user:password@host:port/database")
    query = match["query"] or ""
    options = parse_qsl(query.removeprefix("?"), keep_blank_values=True)
    if any(name.endswith("socket") for name, _ in options):
        raise InvalidDSN("it names a Unix socket, which would lead past the proxy")
    if any(name.startswith(("ssl", "tls")) and value.upper() not in {"DISABLED", "FALSE"} for name, value in options):
        raise InvalidDSN("it asks for TLS, but the fault proxy only supports plain text")
    address = _HOST.fullmatch(match["hosts"].split(",")[0])
    if address is None:
        raise InvalidDSN("its address is not of the form host:port")
    port = int(address["port"] or _DEFAULT_PORT)
    if not 1 <= port <= 65535:
        raise InvalidDSN("its port is not a number from 1 to 65535")
    return Target(address["name"].strip("[]"), port, f"mysql://{match['user']}", (match["path"] or "") + query)
