"""Give this project's records to the application's `logging`. Workers use this too, so it needs no structlog."""

from __future__ import annotations

import logging
import os
import sys
from contextlib import suppress
from typing import Final

from orbit.runtime.exceptions import traceback_of
from orbit.runtime.settings import Environment, SettingsError

DETAILS_VARIABLE: Final = "ORBIT_LOG_TRACEBACKS"


def logs_details() -> bool:
    """Whether logs may have the text of exceptions now. This never raises."""
    try:
        return Environment(os.environ).text(DETAILS_VARIABLE, "0").lower() in {"1", "true"}
    except SettingsError:  # changed since the start
        return False


def is_ours(name: str) -> bool:
    """Whether the logger of this name belongs to this project."""
    return name.partition(".")[0] in {"orbit", "receiver"}


def all_handlers() -> list[logging.Handler]:
    """Return the handlers of all loggers."""
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    return [handler for logger in loggers for handler in getattr(logger, "handlers", ())]


def enable_loggers() -> None:
    """Switch this project's loggers on again, because `dictConfig` by default disables all that exist before it."""
    for name, logger in tuple(logging.root.manager.loggerDict.items()):
        if is_ours(name) and isinstance(logger, logging.Logger):
            logger.disabled = False


def emit(
    logger: logging.Logger, level: int, template: str, *values: object, error: BaseException | None, **members: object
) -> None:
    """Log a record with further `members`. It has the exception itself only if logs may have its text."""
    if not logger.isEnabledFor(level):
        return
    info = (type(error), error, traceback_of(error)) if error is not None and logs_details() else None
    caller = sys._getframe(1)  # noqa: SLF001 - documented
    code = caller.f_code
    record = logger.makeRecord(
        logger.name, level, code.co_filename, caller.f_lineno, template, values, info, code.co_name
    )
    vars(record).update(members)
    with suppress(Exception):  # a broken log handler of the application must not stop the work
        logger.handle(record)
