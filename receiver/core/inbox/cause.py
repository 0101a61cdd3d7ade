"""Writes and parses the cause of a failed delivery, which is the text that Orbit keeps about why an event has failed.

The format is `OUTCOME`, the receiver's verdict such as `version_conflict`. If the user's handler has raised an
exception, it is `handler_failed: CLASS[ with MySQL error NUMBER] at FILE:LINE`. CONNECTION_LOST is the only other one
with a detail. Receivers of other releases read a cause, and users' scripts pass it to `receiver quarantine --cause`. So
it must not be reworded.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

CONNECTION_LOST: Final = "unavailable: connection lost"
WATCHDOG_ADVICE: Final = (
    "if only slow calls are hit, look for a watchdog or a proxy that ends sessions which are idle in a transaction,"
    " and allow the receiver's sessions 5 s"
)
KEY_MISSING: Final = "KeyMissing("
"""How a signature begins if an encryption key was missing. Any receiver can read one, also without that feature."""
RESTORE_KEY_ADVICE: Final = "Put that key back into RECEIVER_ENCRYPTION_KEYS, and restart the workers."

_ERRNO: Final = " with MySQL error "


class Cause(NamedTuple):
    """The verdict at the start of a cause, and MySQL's error number if it names one.

    A program other than our receiver can consume a subscription and store any text, so `outcome` is a plain string.
    """

    outcome: str
    errno: int | None


class HasSubject(Exception):
    """The base of our exceptions that a cause names with a detail, as in `KeyMissing(<the id of the key>)`.

    The parentheses also keep an application's class of the same name from being taken for ours.
    """

    subject: str = ""


def signature(exception: str, errno: int | None, line: str) -> str:
    """Return the part of a cause that says what a handler has raised, and where."""
    return f"{exception}{'' if errno is None else _ERRNO + str(errno)} at {line}"


def read_cause(text: str) -> Cause:
    outcome, _, rest = text.partition(": ")
    match = re.match(rf"\S+{_ERRNO}(\d{{1,5}}) at ", rest)
    return Cause(outcome, int(match[1]) if match else None)
