"""Undo `configure_logging`, which a command calls for its whole process."""

import logging

import structlog

from orbit.runtime import logs


def forget_logging() -> None:
    """Let this project's loggers be guests in the test's process again."""
    logging.root.removeHandler(logs._console)
    logs._console = None
    logging.captureWarnings(False)
    structlog.reset_defaults()
