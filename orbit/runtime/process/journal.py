"""Give lines a level in systemd's journal, so that `journalctl -p warning` finds the warnings.

journald stores each line of a service's stderr as `info`, unless it begins with a priority such as `<4>`. It removes
that prefix, so a line of JSON is still valid in MESSAGE. See SyslogLevelPrefix in systemd.exec(5).

This module is imported before everything else, so it imports only small modules of the standard library.
"""

from __future__ import annotations

import os
from typing import Final

LINE_BYTES: Final = 48 * 1024
"""journald cuts a line of this length in two, and the rest has no level. It is the default of LineMax."""

_ERROR: Final = 40
_PRIORITIES: Final = {50: 2, _ERROR: 3, 30: 4, 20: 6}
"""The levels of `logging` from CRITICAL to INFO, with their priorities in syslog(3)."""
_DEBUG_PRIORITY: Final = 7


def is_journal(descriptor: int) -> bool:
    """Whether a descriptor leads to the journal.

    The variable alone does not say so, because a process whose stderr was redirected has inherited it too.
    """
    try:
        status = os.fstat(descriptor)
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def with_priority(text: str, level: int) -> str:
    """Begin each line with the priority for a level of `logging`."""
    priority = next((priority for least, priority in _PRIORITIES.items() if level >= least), _DEBUG_PRIORITY)
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


def as_error(text: str) -> str:
    """Return a message for stderr. If that is the journal, the message has the level of an error."""
    return with_priority(text, _ERROR) if is_journal(2) else text
