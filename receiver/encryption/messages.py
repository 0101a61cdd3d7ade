"""Decrypt a stored Celery message. This does not import Celery, so commands and the dashboard can use it too.

A message is a JSON object, and can have two ciphertexts: one for its secret fields, such as the arguments, and one for
its field `end`. Only internal messages have that field, to report how a task has ended, with its value or exception.

Each ciphertext is under the key "encrypted" (`ENCRYPTED`): `{"encrypted": "...", "end": {"encrypted": "..."}, ...}`. In
a decrypted message, the same key is just `True`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from orbit.protocol.encrypted import ENCRYPTED
from receiver.encryption.cipher import decrypt

_CIPHERTEXT: Final = re.compile(rf'"{ENCRYPTED}":"([0-9a-f]{{8}}:[\w+/=]+)"'.encode())


def decrypt_message(stored: Mapping[str, Any], loads: Callable[[bytes], Any] = json.loads) -> dict[str, Any]:
    """Return the whole message, with `ENCRYPTED` true if any part was encrypted. Raises what `decrypt` raises."""
    message = dict(stored)
    if (ciphertext := find_ciphertext(stored)) is not None:
        message |= loads(decrypt(ciphertext)) | {ENCRYPTED: True}
    if (ciphertext := find_ciphertext(stored.get("end"))) is not None:
        message |= {"end": loads(decrypt(ciphertext)), ENCRYPTED: True}
    return message


def append_plaintexts(stored: bytes) -> bytes:
    """Return stored JSON followed by the plaintext of each ciphertext in it, so that it can be searched.

    Raises what `decrypt` raises.
    """
    return stored + b"".join(decrypt(ciphertext.decode()) for ciphertext in _CIPHERTEXT.findall(stored))


def find_ciphertext(part: object) -> str | None:
    value = part.get(ENCRYPTED) if isinstance(part, Mapping) else None
    return value if isinstance(value, str) else None
