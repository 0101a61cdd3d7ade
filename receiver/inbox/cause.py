"""Writes and parses the cause of a failed delivery, which is the text that Orbit keeps about why an event has failed.

The format is `OUTCOME`, or `handler_failed: CLASS[ with MySQL error NUMBER] at FILE:LINE`. Receivers of other releases
read it, and users' scripts pass it to `--cause`. So it must stay as it is, and is not a message that can be reworded.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_ERRNO: Final = " with MySQL error "


class Cause(NamedTuple):
    """The fields of a cause. Another kind of consumer can have stored any text, so `outcome` need not be an Outcome."""

    outcome: str
    errno: int | None


class HasSubject(Exception):
    """An exception of ours that a cause names as `CLASS(SUBJECT)`, so that no application's class is taken for it."""

    subject: str = ""


def signature(exception: str, errno: int | None, line: str) -> str:
    """Return the part of a cause that says what a handler has raised, and where."""
    return f"{exception}{'' if errno is None else _ERRNO + str(errno)} at {line}"


def read_cause(text: str) -> Cause:
    """Return the fields of a stored cause."""
    outcome, _, rest = text.partition(": ")
    match = re.match(rf"\S+{_ERRNO}(\d{{1,5}}) at ", rest)
    return Cause(outcome, int(match[1]) if match else None)
