"""Why tasks have failed or need review. The conventions of `tasks` hold here too."""

from __future__ import annotations

import re
from typing import Final

from msgspec import UNSET, Struct, UnsetType

from orbit.protocol.http.tasks import HandlerName, TaskState, Time

# A doubled backslash is matched too, so that its second half does not begin an escape.
_ESCAPE: Final = re.compile(r"\\(?:\\|x([0-9a-f]{2})|u([0-9a-f]{4})|U(000[0-9a-f]{5}))")


class TaskCause(Struct, frozen=True, kw_only=True):
    """The tasks of one handler in one state with one cause, such as `KeyError at shop/tasks.py:14`.

    `retried` of them were replaced by a manual retry, and the `open` ones were not. `newest_at` is when the last one
    got its state. `error_codes` are the different error codes of these tasks.
    """

    handler: HandlerName
    state: TaskState
    cause: str
    open: int
    retried: int
    newest_at: Time
    error_codes: list[str] | UnsetType = UNSET


class TaskCauses(Struct, frozen=True, kw_only=True):
    """GET /v1/task-causes: first those that need review, and of these first the one with most open tasks.

    Only the newest tasks of each state are counted. `incomplete` has the states with further tasks or causes.
    """

    causes: list[TaskCause]
    incomplete: list[TaskState]


def readable(cause: str) -> str:
    """Return a cause with the letters of any language as they are, and what cannot be printed as a Python escape.

    Some stored reports have escapes for everything but ASCII. This gives both forms the same text.
    Applying it again changes nothing.
    """
    return "".join(sign if sign.isprintable() else ascii(sign)[1:-1] for sign in _ESCAPE.sub(_letter, cause))


def _letter(escape: re.Match[str]) -> str:
    if escape.lastindex is None:
        return escape[0]
    sign = chr(int(escape[escape.lastindex], 16))
    return sign if sign.isprintable() and not sign.isascii() else escape[0]


def has_place(cause: str) -> bool:
    """Whether a cause says where it arose. One that does not is a bare class or code, which others can have too."""
    return " at " in cause
