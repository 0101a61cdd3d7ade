"""Read the DSN of the receiver's database, whose credentials can come from Django's database backend.

A custom backend of Django can compute the user and password for each new connection. Our settings are passed on as
environment variables, but such a password must be in none: it may be a token that expires, and every child process
would inherit it. So the DSN in the variable only has what DATABASES has. `receiver.django.config` registers a function
under the text of that DSN, and connections call it for the current credentials.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.dsn import DSN
from orbit.runtime.settings import Environment, SettingsError
from receiver.core.config.names import DSN_VARIABLE, PREFIXED_URL_SETTING, URL_SETTING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

BACKEND_DESCRIPTION: Final = "Django's database backend"

_login_backends: Final[dict[str, Callable[[], str]]] = {}


def register_login_backend(dsn_text: str, get_current_dsn: Callable[[], str]) -> None:
    _login_backends[dsn_text] = get_current_dsn


def has_login_backend(variables: Mapping[str, str]) -> bool:
    """Whether the DSN in these variables has such a function, so that only this process knows how to log in."""
    return variables.get(DSN_VARIABLE) in _login_backends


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
