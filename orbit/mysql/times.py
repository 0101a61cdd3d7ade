"""The time limits of a lane, in one object."""

from __future__ import annotations

import math
import time
from dataclasses import dataclass
from typing import Final

_SPARE_S: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneTimes:
    """All times are in seconds. Those in whole seconds are session variables of MySQL.

    The server's time limits are shorter than the client's, so that a lock wait ends with an error packet and the
    connection can be used again. If a client disappears, the server also releases its locks after these times.
    """

    connect_s: float = 2.0
    """For one host, including name lookup, TCP, TLS, login and session settings. The driver only limits TCP."""
    statement_s: float = 4.0
    commit_s: float = 4.0
    cleanup_s: float = 0.5
    """For ROLLBACK or COM_QUIT. After that, the connection is dropped."""
    idle_s: float = 20.0
    """A connection that was unused for longer is replaced before the next transaction."""
    unacknowledged_s: float = 5.0
    """TCP_USER_TIMEOUT: the connection ends if sent data is not acknowledged for this time (RFC 5482)."""
    wait_timeout_s: int = 30
    """The server waits at most so long for a silent client. See `wait_timeout_for`."""
    work_s: float = 0.0
    """The longest transaction that waits for a user's function, during which its session is silent."""
    row_lock_s: int = 2
    metadata_lock_s: int = 3

    def __post_init__(self) -> None:
        floats = (self.connect_s, self.statement_s, self.commit_s, self.cleanup_s, self.idle_s, self.unacknowledged_s)
        if min(floats) <= 0 or min(self.wait_timeout_s, self.row_lock_s, self.metadata_lock_s) < 1:
            raise ValueError("the times of a lane must be positive")

    def wait_timeout_for(self, *, only_reads: bool) -> int:
        """Return how long the server waits for a silent client, before it ends the session and releases its locks.

        For a lane that can lock rows, this is as short as it can be without ending a transaction that could still
        commit. Our own transactions only ever wait for a statement, so a pause of more than `statement_s` ends them
        anyway. One with a user's function also waits for that.
        """
        if only_reads:
            return self.wait_timeout_s
        return math.ceil(max(min(self.wait_timeout_s, self.statement_s + _SPARE_S), self.work_s + 1))


DEFAULT_TIMES: Final = LaneTimes()


def idle_clock() -> float:
    """Return a time in seconds, to measure how long a connection was unused.

    On Linux, it goes on while the machine is suspended, as the server's `wait_timeout` does. The loop's clock does not.
    """
    try:
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    except (AttributeError, OSError):  # another system than Linux, or an emulated one
        return time.monotonic()
