"""What Orbit and the pages know of an encrypted task, without any key. Only `receiver.encryption` has those.

The version of its handler names the key by its id. A worker only asks for the versions whose keys it has, so a task
waits for such a worker. Waiting tasks have these versions, so their form may never change.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

ENCRYPTED: Final = "encrypted"
"""The member of a payload or a result that has the ciphertext, and the word that pages show instead of it."""

_VERSION: Final = re.compile(r"encrypted-([0-9a-f]{8})\.(.+)")
_VERSION_LENGTH: Final = 64


def version_with(key_id: str | None, version: str) -> str:
    """Return the version of a handler for the tasks that need a key, or for plain ones if there is none."""
    if key_id is None:
        return version
    prefix = f"encrypted-{key_id}."
    is_too_long = len(prefix + version) > _VERSION_LENGTH
    return prefix + (hashlib.sha256(version.encode()).hexdigest()[:32] if is_too_long else version)


def key_id_in(version: str) -> str | None:
    """Return the id of the key that the tasks of a version need, or None if they are plain."""
    found = _VERSION.fullmatch(version)
    return found[1] if found else None


def plain_version(version: str) -> str:
    """Undo `version_with`, unless that had to shorten the version."""
    found = _VERSION.fullmatch(version)
    return found[2] if found else version
