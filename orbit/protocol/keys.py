"""The form of the operation keys that we make up for tasks which are submitted without one. No I/O.

Nobody submits such a key again later, so Orbit forgets it with its task. It keeps a digest of every other key. Queued
tasks have these keys, so their form may never change.
"""

from __future__ import annotations

import re
from typing import Final

from orbit.protocol.json.values import new_id

ARGUMENTS_LABEL: Final = "arguments_sha256"
"""The label with digests of a task's arguments, separated by spaces. Two tasks with one key are the same work if they
share a digest, even if their payloads differ, as ciphertexts do."""

_RANDOM_PREFIX: Final = "a11ea70c"
"""Only hexadecimal digits, so that the key has the form of an id. The form alone would not do as a mark, because
applications use hashes, UUIDs and our own ids as keys."""
_RANDOM_KEY: Final = re.compile(_RANDOM_PREFIX + "[0-9a-f]{24}")


def random_key() -> str:
    """Return a new key. Like an id, it has the time in milliseconds, so that new rows are next to each other."""
    return _RANDOM_PREFIX + new_id()[2:26]  # the last ten digits of the time, and 56 random bits


def is_random(key: str) -> bool:
    """Whether `random_key` has made a key."""
    return _RANDOM_KEY.fullmatch(key) is not None
