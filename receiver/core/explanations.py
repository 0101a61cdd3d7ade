"""Turn an error of the database or of Orbit into a message for an operator, with the setting to check.

Nothing here does I/O.
"""

from __future__ import annotations

from typing import Final

from orbit.error_numbers import NO_SUCH_TABLE
from orbit.mysql.errors import DatabaseError
from orbit.protocol.errors import ErrorCode
from orbit.runtime import advice
from orbit.runtime.variables import VARIABLES
from orbit.sdk import HTTPError, InvalidResponse, SessionRefused, SubscriptionClosed, TransportError
from orbit.terminal.lines import printable
from receiver import features
from receiver.core.config.names import URL_SETTING, dsns_from_celery
from receiver.core.settings import DSN_VARIABLE

_SETTINGS_TO_CHECK: Final[dict[str, str]] = {
    ErrorCode.UNAUTHENTICATED: "ORBIT_CREDENTIALS_FILE and ORBIT_TOKEN; the credential may have been revoked",
    ErrorCode.PERMISSION_DENIED: "the credential's permissions and queue",
    ErrorCode.NOT_FOUND: "ORBIT_SUBSCRIPTION_ID, ORBIT_QUEUE_ID, the ids that you gave, and any path in ORBIT_URL",
}


def explain_error(error: Exception, variable: str = DSN_VARIABLE) -> str:
    """Return a message that says whether the database or Orbit has failed, and which setting to check.

    `variable` names the environment variable with the DSN that was used. If the DSN really came from Django's or
    Celery's settings, the message names that setting instead.
    """
    if isinstance(error, DatabaseError):
        if variable == DSN_VARIABLE and (project := features.project()):  # that usually does not set the variable
            variable = project.database_setting
        # We may have filled the variable ourselves, from a URL in Celery's settings. The user only knows that setting.
        elif variable == DSN_VARIABLE and VARIABLES.get(variable) in dsns_from_celery:
            variable = URL_SETTING
        if error.errno == NO_SUCH_TABLE:
            return (
                f"the database in {variable} lacks tables of the receiver (error {error.errno}); check that it is the"
                " right database. To create tables, run `receiver init`, or after an upgrade `receiver migrate`"
            )
        return f"{error} (the database in {variable})"
    if isinstance(error, SubscriptionClosed):
        return f"{error}; if this receiver is still needed, run: receiver init --subscribe"
    if isinstance(error, HTTPError) and error.code == ErrorCode.RESOURCE_EXHAUSTED and error.message is not None:
        return f"{error}: {printable(error.message)}"  # only Orbit's message says which limit it is, and what to do
    # An embedded Orbit has no URL or credential to check.
    if advice.embedded and isinstance(error, HTTPError | SessionRefused | TransportError):
        return f"{error} (the embedded Orbit)"
    return _explain_orbit_error(error)


def _explain_orbit_error(error: Exception) -> str:
    if isinstance(error, HTTPError | SessionRefused) and error.code is not None:
        if isinstance(error, HTTPError) and error.permission is not None:
            return f"{error}; create one that has it with `orbit-admin credentials create`"
        hint = _SETTINGS_TO_CHECK.get(error.code)
        reason = ""
        if isinstance(error, HTTPError) and error.code == ErrorCode.PERMISSION_DENIED and error.message is not None:
            reason = f": {printable(error.message)}"
        return f"{error}, from Orbit at ORBIT_URL{reason}" + ("" if hint is None else f"; check {hint}")
    if isinstance(error, InvalidResponse):
        return f"{error.reason}; check ORBIT_URL, and the proxies in front of Orbit"
    return f"{error} (Orbit at ORBIT_URL)" if isinstance(error, TransportError) else str(error)
