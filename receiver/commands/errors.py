"""The errors that end a receiver or a command, and what to tell a person about them."""

from __future__ import annotations

import sys
from typing import Final

from orbit.mysql.errors import DatabaseError
from orbit.runtime.extras import load
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import CannotListen
from orbit.runtime.settings import SettingsError
from orbit.sdk import OrbitError
from receiver.app.extension import StartRefused
from receiver.embedded.child import EmbeddedFailed
from receiver.explanations import explain_error as explain_error  # noqa: PLC0414 - exported
from receiver.records.migrate import MigrationRefused
from receiver.records.queries import TooLarge
from receiver.repair import RepairRefused
from receiver.setup.binding import BindingRefused
from receiver.setup.install import InstallRefused
from receiver.setup.startup import DatabaseRefused

_EXPECTED_ERRORS: Final = (
    DatabaseError,
    OrbitError,
    EmbeddedFailed,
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
    "receiver.consume.demo:DemoFailed",
    "receiver.consume.run:SubscriptionRefused",
    "receiver.restore.replay:ReplayRefused",
)
"""Most commands do not need these large modules, and one that is not imported raises nothing."""

_log: Final = get_logger(__name__)


def expected_errors() -> tuple[type[Exception], ...]:
    """Return the errors whose messages come from this project. They are safe to print: without rows and secrets."""
    return *_EXPECTED_ERRORS, *(
        load(one) for one in _EXPECTED_ERRORS_IF_IMPORTED if one.partition(":")[0] in sys.modules
    )


def describe_fatal_error(error: BaseException) -> str:
    """Return why a receiver has ended. The text of an unexpected error is left out, because it can contain secrets."""
    return explain_error(error) if isinstance(error, expected_errors()) else f"unexpected {type(error).__name__}"


def log_fatal_error(error: Exception, subscription_id: str) -> None:
    """Log the error that ends a receiver."""
    _log.error("ended by an error", reason=describe_fatal_error(error), subscription_id=subscription_id)
