"""The base URL of Orbit, and the addresses below it."""

from __future__ import annotations

import ipaddress
import re
import ssl
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final, Self
from urllib.parse import unquote, urlsplit

from orbit.files import UnusableFile
from orbit.network.failure import Problem
from orbit.network.loopback import ip_of, is_loopback
from orbit.network.trust import ClientCertificate, show, trusted
from orbit.sdk.errors import InvalidConfiguration

_WEBSOCKET: Final = {"http": "ws", "https": "wss"}
_LABEL: Final = "[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?"
_HOST: Final = re.compile(rf"({_LABEL}\.)*(?![0-9]+\.?$){_LABEL}\.?")
"""A host name. If its last part were a number, it would be an IPv4 address."""
_BRACKETS: Final = re.compile(r"\[[0-9A-Fa-f:.]+\](:[0-9]*)?")
_PATH: Final = re.compile(r"(/([A-Za-z0-9._~!$&'()*+,;=:@-]|%[0-9A-Fa-f]{2})*)*")

ADVICE: Final = MappingProxyType(
    {
        Problem.NAME: "check the URL of Orbit",
        Problem.REFUSED: "check the URL of Orbit, and that it is running",
        Problem.NO_TLS: "check the URL of Orbit",
        Problem.AUTHORITY: "if it is your company's, set SSL_CERT_FILE to a file with its certificate",
        Problem.OTHER_NAME: "use a name from the certificate in the URL of Orbit",
        Problem.OWN_CERTIFICATE: "check ORBIT_CLIENT_CERT_FILE and ORBIT_CLIENT_KEY_FILE",
    }
)
"""What to do if there is no connection to Orbit."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The base URL of Orbit, without a slash at the end. Its scheme is http or https."""

    base_url: str

    @classmethod
    def parse(cls, url: str, *, source: str = "url") -> Self:
        """Check a URL such as https://orbit.example or http://127.0.0.1:8080. It can have a path.

        Raise InvalidConfiguration, which names `source`, for another scheme, user information, a query, a fragment or
        an invalid port. Also refuse http to a host that is not loopback, because the token would be sent unencrypted.
        """
        url = url.strip(" ")
        try:
            parts = urlsplit(url)
            host, port = parts.hostname, parts.port
        except ValueError:
            raise InvalidConfiguration(f"{source}: is not a URL with a valid host and port") from None
        if not url.isascii() or not url.isprintable() or " " in url:
            raise InvalidConfiguration(f"{source}: must be printable ASCII without spaces")
        if parts.scheme not in _WEBSOCKET:
            raise InvalidConfiguration(f"{source}: must start with https:// (or http:// for a loopback address)")
        if not host or port == 0:
            raise InvalidConfiguration(f"{source}: must contain a host")
        if parts.username is not None or parts.password is not None:
            raise InvalidConfiguration(f"{source}: must not contain a user or password; the token has its own setting")
        if parts.query or parts.fragment or "?" in url or "#" in url:
            raise InvalidConfiguration(f"{source}: must not have a query or a fragment")
        written = _checked_host(parts.netloc, host, source)
        if parts.scheme == "http" and not is_loopback(host):
            raise InvalidConfiguration(f"{source}: http:// is only allowed for a loopback address; use https://")
        _check_path(parts.path, source)
        at = written if port is None else f"{written}:{port}"
        return cls(f"{parts.scheme}://{at}{parts.path.rstrip('/')}")

    @property
    def address(self) -> str:
        """Host and port, for messages."""
        return address_of(self.base_url)

    @property
    def encrypted(self) -> bool:
        """Whether the connection is TLS."""
        return self.base_url.startswith("https://")

    def websocket_url(self, path: str) -> str:
        """Return the URL of a WebSocket at `path`, which starts with a slash."""
        scheme, rest = self.base_url.split("://", 1)
        return f"{_WEBSOCKET[scheme]}://{rest}{path}"


def address_of(url: str) -> str:
    """Return host and port of a checked URL, for messages."""
    parts = urlsplit(url)
    host = parts.netloc.rpartition(":")[0] if parts.port else parts.netloc
    return f"{host}:{parts.port or (443 if parts.scheme in ('https', 'wss') else 80)}"


def _checked_host(netloc: str, host: str, source: str) -> str:
    """Return the host as it is written in a URL. Refuse what httpx or websockets would refuse or change."""
    address = ip_of(host)
    if isinstance(address, ipaddress.IPv6Address):
        valid, host = _BRACKETS.fullmatch(netloc) is not None, f"[{host}]"
    elif address is not None:
        valid = not netloc.startswith("[")
    else:
        valid = _HOST.fullmatch(host) is not None and len(host) <= 253
    if not valid:
        raise InvalidConfiguration(f"{source}: the host is not valid")
    return "localhost" if host == "localhost." else host  # /etc/hosts only has it without the dot


def _check_path(path: str, source: str) -> None:
    """Refuse a path that httpx would change and websockets would not."""
    if not _PATH.fullmatch(path):
        raise InvalidConfiguration(f"{source}: percent-encode the special characters in its path")
    if any(unquote(part) in (".", "..") for part in path.split("/")):
        raise InvalidConfiguration(f"{source}: must not have . or .. in its path")


def tls_context(
    endpoint: Endpoint, given: ssl.SSLContext | None, certificate: ClientCertificate | None = None
) -> ssl.SSLContext | None:
    """Return the TLS settings for HTTP and WebSocket, or None for http.

    Without `given`, use the system's certificate authorities (OpenSSL's SSL_CERT_FILE replaces them), and show
    `certificate` to a server that asks for one. Raise InvalidConfiguration for a context that does not verify the
    certificate and the host name, and for a file that cannot be used.
    """
    if given is not None and (given.verify_mode is not ssl.CERT_REQUIRED or not given.check_hostname):
        raise InvalidConfiguration("tls: the context must verify the certificate and the host name")
    if given is not None and certificate is not None:
        raise InvalidConfiguration("tls: load the client certificate into the context, not into the credentials")
    if not endpoint.encrypted:
        return None
    if given is not None:
        return given
    try:
        context = trusted()
        if certificate is not None:
            show(context, certificate)
    except UnusableFile as error:
        raise InvalidConfiguration(str(error)) from None
    return context
