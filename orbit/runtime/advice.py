"""Write the commands in a message as its reader must type them.

Messages name a command as `receiver status`. In a Django project, that form would lack the project's settings.
"""

from __future__ import annotations

import re
from typing import Final

COMMANDS: Final = (
    "bind|completion|consume|demo|dismiss|doctor|init|migrate|outbox|prune|quarantine|rebuild-view|replay|reprocess"
    "|show|status|tail|verify|work"
)
_COMMAND: Final = re.compile(rf"(^|[:.] |`|RECEIVER_NAME=\S+ )receiver(?= (?:{COMMANDS})\b)")

program: str | None = None
"""What to type instead of `receiver`. The code that finds Django's settings sets it."""


def as_typed(text: str) -> str:
    """Return one of this project's messages with its commands in the form that works here."""
    return text if program is None else _COMMAND.sub(lambda found: f"{found[1]}{program}", text)
