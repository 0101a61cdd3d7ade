"""End a process with an embedded Orbit at once when its database is restored from a backup.

Orbit's tables are restored together with all others, so there are no results to replay. But the tasks, results and
outbox rows that the process has in memory are newer than the backup. A drain would write them into the restored
database.
"""

from __future__ import annotations

from typing import Final, NoReturn

from orbit.runtime.logs import get_logger
from orbit.runtime.process.lifetime import FAILURE, exit_now

_RESTORE_REASON: Final = (
    "the database is going back to an earlier state, as when a backup is loaded, so this process ends without a drain."
    " Start it again; it waits until the backup is loaded"
)

_log: Final = get_logger("receiver.embedded.halt")  # users' filters know this name


def halt_after_restore() -> NoReturn:
    """Log why, and exit now. The child processes end too. Any thread can call this."""
    _log.error("ended by a restore", reason=_RESTORE_REASON)
    exit_now(FAILURE)
