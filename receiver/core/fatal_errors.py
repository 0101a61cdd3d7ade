"""Tell expected errors from bugs, when one ends a command or a running receiver.

The message of an expected error was written by this project, so it has no rows or secrets, and is safe to print. Of any
other exception only the class is shown, because its text could contain them.
"""

from __future__ import annotations

import sys
from typing import Final

from orbit.mysql.errors import DatabaseError
from orbit.runtime.extras import load
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import CannotListen
from orbit.runtime.settings import SettingsError
from orbit.sdk import OrbitError
from receiver.core.explanations import explain_error as explain_error  # noqa: PLC0414 - exported
from receiver.core.records.migrate import MigrationRefused
from receiver.core.records.queries import TooLarge
from receiver.core.repair import RepairRefused
from receiver.core.setup import StartRefused
from receiver.core.setup.binding import BindingRefused
from receiver.core.setup.install import InstallRefused
from receiver.core.setup.startup import DatabaseRefused

_EXPECTED_ERRORS: Final = (
    DatabaseError,
    OrbitError,
    InstallRefused,
    MigrationRefused,
    RepairRefused,
    BindingRefused,
    DatabaseRefused,
    StartRefused,
    SettingsError,
    CannotListen,
    TooLarge,
)
_EXPECTED_ERRORS_IF_IMPORTED: Final = (
    "receiver.core.consume.demo:DemoFailed",
    "receiver.core.consume.subscription:SubscriptionRefused",
)
"""These are named by text, because most commands do not need their large modules.

A module that was never imported cannot have raised its error.
"""

_log: Final = get_logger("receiver.commands.errors")  # users' filters know this name


def expected_errors() -> tuple[type[Exception], ...]:
    """Return the classes of the expected errors, for use in an `except` clause or in `isinstance`."""
    errors: list[type[Exception]] = list(_EXPECTED_ERRORS)
    for path in _EXPECTED_ERRORS_IF_IMPORTED:
        module_name = path.partition(":")[0]
        if module_name in sys.modules:
            errors.append(load(path))
    return tuple(errors)


def describe_fatal_error(error: BaseException) -> str:
    """Return why a receiver has ended: the message of an expected error, or the class of any other."""
    return explain_error(error) if isinstance(error, expected_errors()) else f"unexpected {type(error).__name__}"


def log_fatal_error(error: Exception, subscription_id: str) -> None:
    """Log the error that ends a receiver."""
    _log.error("ended by an error", reason=describe_fatal_error(error), subscription_id=subscription_id)
