"""The note that is stored beside a receipt, so that a later attempt can tell whether it makes the same call."""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from receiver.core.context.encryption_scope import has_decrypted
from receiver.receipts.records.receipts import note_step_of

SEPARATE_KEY_PREFIX: Final = "function "
"""Begins the key that a call without a key gets if another function has its receipt. No user's key begins like this."""


class Note(NamedTuple):
    """A note. It is stored as a JSON object with these members, so none may be renamed."""

    function: str | None = None
    """See `functions.identity_of`. A whole task in `once` has none, and so may be renamed."""
    follows_failure: bool | None = None
    """Whether the call is made in an `except` block, or after another function was rolled back."""
    content: str | None = None
    """The digest of the argument `content`."""
    attempt_failed: bool | None = None
    """Whether the failure that the function followed has ended its attempt. It is stored later, in its own row."""
    variant: str | None = None
    """See `functions.variant_of`."""
    is_whole_task: bool | None = None
    """Earlier releases do not store it. A receipt without this and `function` is taken for that of any function."""

    @classmethod
    def parse(cls, text: str | None) -> Note:
        """Read a stored note, if there is one. Those of other releases can have further members."""
        members = json.loads(text) if text else {}
        return cls._make(map(members.get, cls._fields))

    def columns(self, step: str) -> dict[str, str]:
        """Return the INSERT's values for the note, or none if it is empty. `step` is the receipt's id in its task."""
        return {"note_step": note_step_of(step), "note": self.text()} if any(self) else {}

    def text(self) -> str:
        # Only 0.14.0 reads a stored `follows_failure`. Without it, that release would take any function for the new
        # name of one that its code lacks, and skip it.
        stored = self._replace(follows_failure=self.function is not None)
        return json.dumps({name: value for name, value in stored._asdict().items() if value})

    def is_of_same_function(self, stored: Note) -> bool:
        """Whether the two name the same function, or both a whole task. Notes of earlier releases have no variant."""
        is_other_variant = bool(self.variant and stored.variant) and self.variant != stored.variant
        return self.function == stored.function and not is_other_variant


NO_NOTE: Final = Note()


def describe_key(key: str) -> str:
    """Return how an error message names a key.

    If the running task has got decrypted data (`has_decrypted`), its key may contain a secret, and so is not shown.
    """
    if not key or key.startswith(SEPARATE_KEY_PREFIX):
        return "no key"
    return "a key" if has_decrypted() else f"the key {key:.200}"
