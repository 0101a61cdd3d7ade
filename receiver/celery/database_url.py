"""Translate the SQLAlchemy URL in Celery's setting `receiver_database_url` into a DSN for our connections. No I/O.

The application can pass the URL of its own engine, whatever its driver. Our DSN must then reach the same database, with
the same session settings and the same checks of TLS.
"""

from __future__ import annotations

from contextlib import suppress
from hmac import compare_digest
from pathlib import Path
from typing import Final
from urllib.parse import quote, urlencode

from sqlalchemy import URL, make_url
from sqlalchemy.exc import ArgumentError

from orbit.mysql.dsn import DEFAULT_PORT, DSN, SERVER_ZONE
from orbit.runtime.settings import SettingsError
from receiver.core.config.names import URL_SETTING

_EXAMPLE_URL: Final = "mysql+pymysql://user:password@host/database"
_OPTION_ALIASES: Final = {"passwd": "password", "db": "database", "username": "user"}
_IGNORED_OPTIONS: Final = frozenset(
    {"client_flag", "pool_size", "pool_name", "pool_reset_session", "allow_local_infile", "echo"}
    | {"get_warnings", "raise_on_warnings", "consume_results"}
)
"""These options only tune the application's own connections, like those that a DSN itself ignores."""
_DRIVERS_WITHOUT_HOST_CHECK: Final = frozenset({"mysql+mysqldb", "mysql+mysqlconnector"})
"""With `ssl_ca` alone, these drivers accept MySQL's generated certificates, which have no host name."""
_TLS_FILES: Final = frozenset({"ssl_ca", "ssl_cert", "ssl_key"})


def dsn_of_url(setting: object) -> str:
    """Return the DSN for a URL or its text. Raises SettingsError and InvalidDSN, which never have the password."""
    url = _parse_url(setting)
    options = url.translate_connect_args(username="user")
    for name, value in url.query.items():  # as in SQLAlchemy, an option replaces a part of the URL
        if not isinstance(value, str):
            raise SettingsError(URL_SETTING, "has an option twice; remove one")
        if name not in _IGNORED_OPTIONS:
            options[_OPTION_ALIASES.get(name, name)] = value
    user, password, host, port, database = (
        str(options.pop(name, "")) for name in ("user", "password", "host", "port", "database")
    )
    if compare_digest(password.encode(errors="replace"), b"***"):
        raise SettingsError(URL_SETTING, "has *** as its password, as str(engine.url) does; give engine.url itself")
    if "@" in host or "@" in database:  # an error about that host would show the rest of the password
        raise SettingsError(URL_SETTING, "has more than one @; in a password, write @ as %40")
    if socket := options.pop("unix_socket", host if host.startswith("/") else None):
        address = quote(str(Path(socket).absolute()), safe="")
    else:
        is_ipv6 = ":" in host
        url_host = f"[{host}]" if is_ipv6 else host or "localhost"
        address = f"{url_host}:{port or DEFAULT_PORT}"
    options.setdefault("time_zone", SERVER_ZONE)
    if mode := _implied_ssl_mode(url.drivername, options):
        options["ssl_mode"] = mode
    account = f"{quote(user, safe='')}:{quote(password, safe='')}"
    text = f"mysql://{account}@{address}/{quote(database, safe='')}?{urlencode(options)}"
    return DSN.parse(text, source=URL_SETTING).render()


def _parse_url(setting: object) -> URL:
    url = None
    if isinstance(setting, str | URL):
        with suppress(ArgumentError, ValueError):  # their texts can have the password
            url = make_url(setting)
    if url is None:
        raise SettingsError(URL_SETTING, f"must be a sqlalchemy.URL, or a text such as {_EXAMPLE_URL}")
    if url.get_backend_name() != "mysql":
        raise SettingsError(
            URL_SETTING, f"names {url.get_backend_name()}, but the tasks need MySQL, as in {_EXAMPLE_URL}"
        )
    return url


def _implied_ssl_mode(driver: str, options: dict[str, str]) -> str | None:
    """Return an explicit `ssl_mode` if the TLS options mean something else to this driver than they would in a DSN."""
    tls = {name: value.lower() for name, value in options.items() if name.startswith(("ssl", "tls"))}
    if driver in _DRIVERS_WITHOUT_HOST_CHECK and "ssl_ca" in tls and tls.keys() <= _TLS_FILES:
        return "VERIFY_CA"
    # A URL that only says `ssl_disabled=false` asks for TLS, but for no check of the certificate.
    if tls.keys() == {"ssl_disabled"} and tls["ssl_disabled"] in {"0", "false", "no", "off"}:
        return "REQUIRED"
    return None
