"""End a process with an embedded Orbit when its database goes back.

Orbit's tables go back together with all others, so there is nothing to replay. But the tasks, results and outbox rows
that the process holds belong to a time that the database no longer has. A drain would write them into it.
"""

from __future__ import annotations

from typing import Final, NoReturn

from orbit.runtime.logs import get_logger
from orbit.runtime.process.lifetime import FAILURE, exit_now

_RESTORE_REASON: Final = (
    "the database is going back to an earlier state, as when a backup is loaded, so this process ends without a drain."
    " Start it again; it waits until the backup is loaded"
)

_log: Final = get_logger(__name__)


def halt_after_restore() -> NoReturn:
    """Log why, and end the process now. Its node and its children end with it. Can be called in any thread."""
    _log.error("ended by a restore", reason=_RESTORE_REASON)
    exit_now(FAILURE)
