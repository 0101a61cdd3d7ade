"""Read the DSN of the receiver's database, whose credentials can come from Django's database backend.

A custom backend of Django can compute the user and password for each new connection. Our settings are passed on as
environment variables, but such a password must be in none: it may be a token that expires, and every child process
would inherit it. So the DSN in the variable only has what DATABASES has. `receiver.django.config` registers a function
under the text of that DSN, and connections call it for the current credentials.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from orbit.mysql.connection.session import SERVER_ZONE
from orbit.mysql.dsn import DSN
from orbit.runtime.settings import Environment, SettingsError
from receiver.config.names import DSN_VARIABLE, PREFIXED_URL_SETTING, URL_SETTING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

BACKEND_DESCRIPTION: Final = "Django's database backend"

_SET_TIME_ZONE: Final = re.compile(r"""time_zone\s*=\s*['"]([^'"]+)""", re.IGNORECASE)
_login_backends: Final[dict[str, Callable[[], str]]] = {}


def register_login_backend(dsn_text: str, get_current_dsn: Callable[[], str]) -> None:
    _login_backends[dsn_text] = get_current_dsn


def has_login_backend(variables: Mapping[str, str]) -> bool:
    """Whether the DSN in these variables has such a function, so that only this process knows how to log in."""
    return variables.get(DSN_VARIABLE) in _login_backends


def time_zone_after(init_command: str) -> str:
    """Return the session time zone of an application's connection that has run this `init_command`.

    Neither Django nor SQLAlchemy sets one for MySQL, so it is the server's unless the command sets it. A DSN that is
    built from the application's settings gets this zone, so that our connections read times as the application's do.
    """
    match = _SET_TIME_ZONE.search(init_command)
    return match[1] if match else SERVER_ZONE


def load_dsn(variables: Mapping[str, str]) -> DSN:
    """Read the DSN of the receiver's database. It must contain a database name. Raises SettingsError and InvalidDSN."""
    environment = Environment(variables)
    dsn_text = environment.optional_secret(DSN_VARIABLE)
    if dsn_text is None:
        raise SettingsError(
            DSN_VARIABLE,
            f"is not set; set it or {DSN_VARIABLE}_FILE, or give your Celery app the setting {URL_SETTING}"
            f" ({PREFIXED_URL_SETTING}), and name the app with -A before the command",
        )
    if has_login_backend(variables):
        return DSN.parse(dsn_text, source=DSN_VARIABLE).following(
            _login_backends[variables[DSN_VARIABLE]], BACKEND_DESCRIPTION
        )
    # If the DSN is from a file, `again` reads that file anew, so that connections get a password that has changed.
    return DSN.parse(dsn_text, source=DSN_VARIABLE, again=environment.again(DSN_VARIABLE))
