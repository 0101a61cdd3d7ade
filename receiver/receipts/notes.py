"""The note that is stored beside a receipt, so that a later attempt can tell whether it makes the same call.

A receipt is the row by which `once` and `first_time` know that a call has committed. Its note is a second row, with the
digest of the call's content and, for a call without a key, the name of the function. Both `key` and `content` are
optional arguments of the call: the key names the piece of work, and the content is the data that it was done for.

Normally, all calls without a key share the task's one receipt, whatever their function. If a deploy renames the
function between two attempts, the second attempt must still skip it.

But two functions can also be different work. Suppose that `charge()` fails and is rolled back, and the task then
commits `record_failure()`. With a shared receipt, a retry would skip `charge()`. So the note names the function, and
another function gets a receipt of its own in two cases:

- one of the two calls has followed a failure: it was in an `except` block, or another function had been rolled back;
- the task or an operator has asked for a retry, and the application still has both functions, so neither was renamed.
"""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from receiver.handler.encryption_scope import has_decrypted
from receiver.receipts.functions import still_exists
from receiver.records.receipts import note_step_of

SEPARATE_KEY_PREFIX: Final = "function "
"""Begins the key that a call without a key gets if another function has its receipt. No user's key begins like this."""


class Note(NamedTuple):
    """A note. It is stored as a JSON object with these members, so none may be renamed or removed."""

    function: str | None = None
    """The function that was called without a key."""
    follows_failure: bool | None = None
    """Whether the call was made in an `except` block, or after another function had been rolled back."""
    content: str | None = None
    """The digest of the argument `content`, by which a later attempt notices that the same key now means other data."""

    @classmethod
    def parse(cls, text: str | None) -> Note:
        """Read a stored note, if there is one. A later release may have added members."""
        members = json.loads(text) if text else {}
        return cls._make(map(members.get, cls._fields))

    def columns(self, step: str) -> dict[str, str]:
        """Return the INSERT's values for the note, or none if it is empty. `step` is the receipt's id in its task."""
        members = {name: value for name, value in self._asdict().items() if value}
        # The note's row needs an id of its own, which `note_step_of` derives from the receipt's.
        return {"note_step": note_step_of(step), "note": json.dumps(members)} if members else {}

    def is_of_other_function(self, stored: Note) -> bool:
        """Whether both notes name a function, and not the same."""
        return None not in {self.function, stored.function} and self.function != stored.function

    def separate_key(self, stored: Note, *, is_retry: bool) -> str | None:
        """Return a key for this call's own receipt if the stored note is that of other work, or else None."""
        if not self.is_of_other_function(stored):
            return None
        if self.follows_failure or stored.follows_failure or (is_retry and still_exists(str(stored.function))):
            return f"{SEPARATE_KEY_PREFIX}{self.function}"
        return None


NO_NOTE: Final = Note()


def describe_key(key: str) -> str:
    """Return how an error message names a key.

    If the running task has got decrypted data (`has_decrypted`), its key may contain a secret, and so is not shown.
    """
    if not key or key.startswith(SEPARATE_KEY_PREFIX):
        return "no key"
    return "a key" if has_decrypted() else f"the key {key:.200}"
