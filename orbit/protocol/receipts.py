"""What a task says about the rows that it has committed in the application's database, and how it runs a second time.

A restore of that database can lose the rows together with their receipts. So a worker's success has the member
`receipts`, which Orbit copies into the event without reading it. Stored events have this text, so it may never change.
"""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple, Self

import msgspec

from orbit.protocol.errors import InvalidValue

RERUN_LABEL: Final = "rerun_of_key"
"""The label of a task that repeats a success whose rows were lost.

Its value is the key of the first task, which the handler sees instead of its own.
"""

_TEXT: Final = re.compile(r"([0-9]{1,10}) ([0-9]{1,10}) ([!-~]{1,128})")


class Receipts(NamedTuple):
    """The attempt has `committed` so many receipts under `task_key`, and has `found` so many of earlier attempts."""

    committed: int
    found: int
    task_key: str

    @classmethod
    def parse(cls, value: object, path: str) -> Self:
        """Raises InvalidValue."""
        if not isinstance(value, str) or (match := _TEXT.fullmatch(value)) is None:
            raise InvalidValue(path, "must be two numbers and a key, with a space between them")
        return cls(int(match[1]), int(match[2]), match[3])

    @property
    def text(self) -> str:
        return f"{self.committed} {self.found} {self.task_key}"


class _Claim(msgspec.Struct):
    receipts: Any = None


def claimed_in(event_text: str) -> Receipts | None:
    """Return the receipts that an event names, if any."""
    try:
        return Receipts.parse(msgspec.json.decode(event_text, type=_Claim).receipts, "receipts")
    except InvalidValue:
        return None
