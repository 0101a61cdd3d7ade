"""Warns if the connection to the database is not protected."""

from __future__ import annotations

from typing import Final

from orbit.mysql.dsn import DSN, SSLMode, is_socket
from orbit.network.loopback import is_loopback
from orbit.runtime.logs import get_logger
from receiver.core.config import names
from receiver.core.config.names import DSN_VARIABLE

_log: Final = get_logger("receiver.settings")  # users' filters know this name


def describe_weak_tls(dsn: DSN, variable: str = DSN_VARIABLE) -> str | None:
    """Return a warning if the connection to the database is not protected by verified TLS, or None. No I/O.

    `variable` is where the DSN comes from.

    This is not an error, because the network may be private. Production systems need verified TLS.
    """
    if all(is_socket(host) or is_loopback(host) for host, _ in dsn.hosts):
        return None
    # If the DSN was made from Celery's `receiver_database_url`, the warning must name that setting instead.
    if variable == DSN_VARIABLE and dsn.render() in names.dsns_from_celery:
        variable = names.URL_SETTING
    if dsn.ssl.mode is SSLMode.DISABLED:
        return f"{variable}: events and results are sent over the network unencrypted; turn TLS on with ssl_ca"
    if dsn.ssl.mode is SSLMode.PREFERRED:
        return f"{variable}: the server is not verified, and TLS is only used if it offers that; set ssl_ca"
    if dsn.ssl.mode is SSLMode.REQUIRED:
        return f"{variable}: the identity of the server is not verified; set ssl_ca, or ssl_mode to VERIFY_CA"
    return None


def warn_of_weak_tls(dsn: DSN, variable: str = DSN_VARIABLE) -> None:
    """Log a warning if the connection to the database is not protected."""
    reason = describe_weak_tls(dsn, variable)
    if reason is not None:
        _log.warning("database connection exposed", reason=reason)
