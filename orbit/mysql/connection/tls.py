"""Decide whether a connection uses TLS, and whether its password may be sent as clear text.

Neither driver is left to decide. aiomysql and PyMySQL 1.1 only use TLS on request, and log in without it if the server
offers none. PyMySQL 1.2 tries it even on loopback. All of them send a clear-text password to any server that asks.
"""

from __future__ import annotations

import ssl
from typing import Final

from pymysql.constants import CLIENT

from orbit.mysql.dsn import SSLMode, SSLOptions, is_socket
from orbit.network.loopback import is_loopback
from orbit.network.trust import show, trusted

_CLEAR_TEXT_PLUGINS: Final = frozenset({b"mysql_clear_password", b"dialog"})


class LoginRefused(Exception):
    """The client refuses to log in to this server. The reason is a fixed text."""


class Protection:
    """What a DSN's options mean for a connection to one of its hosts."""

    def __init__(self, options: SSLOptions, host: str) -> None:
        """Raises UnusableFile if one of the DSN's files cannot be used."""
        self._mode = options.mode
        self._host = host
        stays_here = is_socket(host) or is_loopback(host)
        wants_tls = options.mode.requires_tls or (options.mode is SSLMode.PREFERRED and not stays_here)
        self.context = _ssl_context(options) if wants_tls else None
        """The settings for TLS, or None if it is not used even if the server offers it."""

    def uses_tls(self, server_capabilities: int) -> bool:
        """Decide after the server's greeting. Raises LoginRefused if TLS is required, but not offered."""
        is_offered = bool(server_capabilities & CLIENT.SSL)
        if self._mode.requires_tls and not is_offered:
            raise LoginRefused("the server offers no TLS")
        return is_offered and self.context is not None

    def check_plugin(self, plugin: bytes, server_capabilities: int) -> None:
        """Raise LoginRefused if this authentication plugin would expose the password. Call it before each answer."""
        if plugin not in _CLEAR_TEXT_PLUGINS or is_socket(self._host) or self.uses_tls(server_capabilities):
            return
        advice = "turn TLS on in the server, and do not set ssl_mode=DISABLED"
        if is_loopback(self._host):
            # A local port can be a plain relay to another machine, or a proxy that encrypts. Only the user knows.
            if self._mode is SSLMode.DISABLED:
                return
            advice = "set ssl_mode=REQUIRED in the DSN, or ssl_mode=DISABLED for a local proxy that encrypts by itself"
        raise LoginRefused(f"the server asks for the password as clear text, but the connection has no TLS; {advice}")


def _ssl_context(options: SSLOptions) -> ssl.SSLContext:
    verifies = options.mode in {SSLMode.VERIFY_CA, SSLMode.VERIFY_IDENTITY}
    # Loading the system's certificates takes much longer than a login.
    context = trusted(options.ca, setting="ssl_ca") if verifies else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # This is Python's default, but Debian's Python uses the system's configuration instead.
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if options.mode is not SSLMode.VERIFY_IDENTITY:
        context.check_hostname = False
        # The certificates that MySQL generates have no key identifiers, which Python requires from 3.13 on.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if not verifies:
        context.verify_mode = ssl.CERT_NONE
    if options.own is not None:
        show(context, options.own)
    return context
