"""The note that is stored beside a receipt, so that a later attempt can tell whether it makes the same call."""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from receiver.core.handler.encryption_scope import has_decrypted
from receiver.receipts.functions import is_among, is_gone
from receiver.receipts.records.receipts import note_step_of

SEPARATE_KEY_PREFIX: Final = "function "
"""Begins the key that a call without a key gets if another function has its receipt. No user's key begins like this."""


class Note(NamedTuple):
    """A note. It is stored as a JSON object with these members, so none may be renamed or removed."""

    function: str | None = None
    """The function that was called without a key."""
    follows_failure: bool | None = None
    """Whether the call was made in an `except` block, or after another function had been rolled back."""
    content: str | None = None
    """The digest of the argument `content`."""
    attempt_failed: bool | None = None
    """Whether the failure that the function followed has ended its attempt. It is stored later, in its own row."""
    also_with_key: bool | None = None
    """Whether the attempt had already called the same function with a key."""
    line: str | None = None
    """Where the function has called `first_time`; see `functions.line_of_frame`."""
    others: str | None = None
    """Which other functions the application had; see `functions.digests_of_others`."""
    callers: str | None = None
    """Where the task has passed the function to `once`; see `callers.callers_from`."""

    @classmethod
    def parse(cls, text: str | None) -> Note:
        """Read a stored note, if there is one. A later release may have added members."""
        members = json.loads(text) if text else {}
        return cls._make(map(members.get, cls._fields))

    def columns(self, step: str) -> dict[str, str]:
        """Return the INSERT's values for the note, or none if it is empty. `step` is the receipt's id in its task."""
        return {"note_step": note_step_of(step), "note": self.text()} if any(self) else {}

    def text(self) -> str:
        return json.dumps({name: value for name, value in self._asdict().items() if value})

    def is_of_other_function(self, stored: Note) -> bool:
        return None not in {self.function, stored.function} and self.function != stored.function

    def is_new_name_of(self, stored: Note) -> bool:
        """Whether a deploy has renamed the function: the old name is gone, and this one did not exist beside it."""
        if stored.follows_failure or self.follows_failure or is_among(str(self.function), stored.others or ""):
            return False
        return is_gone(str(stored.function))


NO_NOTE: Final = Note()


def describe_key(key: str) -> str:
    """Return how an error message names a key.

    If the running task has got decrypted data (`has_decrypted`), its key may contain a secret, and so is not shown.
    """
    if not key or key.startswith(SEPARATE_KEY_PREFIX):
        return "no key"
    return "a key" if has_decrypted() else f"the key {key:.200}"
