"""Warn of a Celery that is newer than the tested ones.

The package has no upper bound for Celery, so that it never holds back a security update. But it uses private names of
Celery and kombu, which can change with each new series.
"""

from __future__ import annotations

from typing import Final

import celery

from orbit.runtime.logs import get_logger

NEWEST_TESTED: Final = (5, 7)

_log: Final = get_logger(__name__)


def warn_if_untested() -> None:
    """Log a warning for a newer series. A patch release of a tested series gets none."""
    if celery.VERSION[:2] > NEWEST_TESTED:
        tested = ".".join(map(str, NEWEST_TESTED))
        todo = f"upgrade result-inbox, or install 'celery=={tested}.*'"
        _log.warning("untested version of Celery", version=celery.__version__, newest_tested=tested, todo=todo)
