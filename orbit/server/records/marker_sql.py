"""SQL conditions for the marker of a result; see `orbit.protocol.marker`. All arguments are SQL.

They compare text at fixed positions, because MySQL's JSON functions cannot read every result that Orbit accepts.
"""

from __future__ import annotations

from typing import Final

from orbit.protocol.marker import BEFORE_ID, END_AFTER_ID

_ID_LENGTH: Final = 32
_ID_END: Final = len(BEFORE_ID) + _ID_LENGTH


def is_marked(result: str, task_id: str, before_id: str) -> str:
    """`before_id` is the placeholder for BEFORE_ID. As a literal, its dollar sign would begin a named parameter."""
    return f"LEFT({result}, {_ID_END}) = CONCAT({before_id}, {task_id})"


def has_end_tag(result: str) -> str:
    """This only looks at the place of the tag, and not at whether the result is marked."""
    return f"(SUBSTRING({result}, {_ID_END + 1}, {len(END_AFTER_ID)}) = '{END_AFTER_ID}')"
