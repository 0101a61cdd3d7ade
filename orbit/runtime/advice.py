"""Write the commands in a message as its reader must type them.

Messages name a command as `receiver status` or `orbit task list`. In a Django project, that form would lack the
project's settings.
"""

from __future__ import annotations

import re
import shlex
from typing import Final

COMMANDS: Final = (
    "bind|completion|consume|dashboard|demo|dismiss|doctor|init|make-key|migrate|outbox|prune|quarantine|rebuild-view"
    "|replay|reprocess|show|status|tail|tasks|verify|work"
)
ORBIT_COMMANDS: Final = "queue|schedule|sub|task"
"""The commands of `orbit` that find Orbit by the receiver's settings."""
IN_DJANGO: Final = "python manage.py receiver"

_BEFORE: Final = r"(^|[:.] |&& |`|RECEIVER_NAME=\S+ )"
_COMMAND: Final = re.compile(rf"{_BEFORE}receiver(?= (?:{COMMANDS})\b)")
_ORBIT_COMMAND: Final = re.compile(rf"{_BEFORE}orbit(?= (?:{ORBIT_COMMANDS})\b)")
_NAME_IN_PROGRAM: Final = re.compile(r"(?<= )receiver(?=$| '?--)|^receiver(?= -A )")
"""Only -A, or Django's options, such as --settings, can follow the name."""

program: str | None = None
"""What to type instead of `receiver`. The code that finds Django's or Celery's settings sets it."""
embedded: bool = False
"""Whether this process uses an embedded Orbit, which has no URL, proxy, credential or operator to send a reader to."""


def name_app(name: str) -> None:
    """Let the commands in messages name this app."""
    global program  # noqa: PLW0603 - it belongs to the process
    program = f"receiver -A {shlex.quote(name)}"


def as_typed(text: str) -> str:
    """Return one of this project's messages with its commands in the form that works here."""
    if program is None:
        return text
    # This form also suits an operator of a separate Orbit, whose credential in the environment replaces the project's.
    orbit = _NAME_IN_PROGRAM.sub("orbit", program)
    text = _ORBIT_COMMAND.sub(lambda found: f"{found[1]}{orbit}", text)
    return _COMMAND.sub(lambda found: f"{found[1]}{program}", text)
