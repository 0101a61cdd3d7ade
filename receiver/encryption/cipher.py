"""Encrypt and decrypt with the keys of this process.

A *ciphertext* is ASCII: the id of its key, a colon, and in base64 a nonce with the cipher's output. Stored tasks have
this form, so it may never change.
"""

from __future__ import annotations

import binascii
import secrets
from base64 import b64decode, b64encode
from typing import Final

from orbit.runtime.advice import as_typed
from orbit.sdk.errors import InvalidConfiguration
from receiver.encryption.keys import HOW_TO_MAKE, KEYS_SETTING, Key, configured_keys
from receiver.handler.guard import Advice
from receiver.inbox.cause import HasSubject
from receiver.records.outbox.inserts import DIGEST_LENGTH

RESTORE_KEY_ADVICE: Final = f"Put that key back into {KEYS_SETTING}, and restart the workers."
_MAX_DIGESTS: Final = 7
"""So many fit into a label."""
_NONCE_BYTES: Final = 16
_OVERHEAD_BYTES: Final = 64
"""More than the id, the nonce and the cipher's tag add."""


class KeyMissing(InvalidConfiguration, HasSubject):
    """This process lacks the key of a ciphertext. Another process, or a later deploy, can have it."""


class Damaged(ValueError):
    """A ciphertext is not what its key has made."""


def encrypt(plaintext: bytes, *, repeatable_for: str | None = None) -> str:
    """Return the ciphertext of the first key. Raises InvalidConfiguration.

    Equal texts have different ciphertexts, unless they are `repeatable_for` the same name.
    """
    key = _require_keys()[0]
    if repeatable_for is None:
        nonce = secrets.token_bytes(_NONCE_BYTES)
    else:
        nonce = key.digest(b"nonce\n" + repeatable_for.encode())[:_NONCE_BYTES]
    return f"{key.id}:{b64encode(nonce + key.cipher.encrypt(plaintext, [nonce])).decode()}"


def decrypt(ciphertext: str) -> bytes:
    """Undo `encrypt`. Raises KeyMissing, Damaged, and InvalidConfiguration for a wrong setting."""
    from cryptography.exceptions import InvalidTag  # most processes never decrypt

    key_id = key_id_of(ciphertext)
    key = next((candidate for candidate in configured_keys() if candidate.id == key_id), None)
    if key is None:
        missing = KeyMissing(f"{KEYS_SETTING}: lacks the key {key_id!a}, with which this was encrypted")
        missing.add_note(Advice(f"it needs the encryption key {key_id!a}"))  # only this is logged for a result
        missing.subject = key_id if key_id.isalnum() else ""  # a damaged text can begin with anything
        raise missing
    try:
        data = b64decode(ciphertext.partition(":")[2])
        return key.cipher.decrypt(data[_NONCE_BYTES:], [data[:_NONCE_BYTES]])
    except (InvalidTag, binascii.Error, ValueError):
        raise Damaged("an encrypted text has been changed or cut short") from None


def key_id_of(ciphertext: str) -> str:
    """Return the id of the key that a ciphertext needs."""
    return ciphertext[:8]


def max_ciphertext_length(plain_bytes: int) -> int:
    """Return at least the length of the ciphertext for so many bytes."""
    return plain_bytes * 4 // 3 + _OVERHEAD_BYTES


def argument_digests(task_key: str, arguments: bytes) -> str:
    """Return a digest of a task's arguments for each key, separated by spaces. Raises InvalidConfiguration.

    Two tasks with one `task_key` have the same arguments if they share a digest. So they can be compared without a key,
    and across a change of keys. Tasks with different `task_key` never share one.
    """
    text = b"arguments\n" + task_key.encode(errors="surrogatepass") + b"\n" + arguments
    return " ".join(key.digest(text).hex()[:DIGEST_LENGTH] for key in _require_keys()[:_MAX_DIGESTS])


def _require_keys() -> tuple[Key, ...]:
    if not (keys := configured_keys()):
        raise InvalidConfiguration(as_typed(f"{KEYS_SETTING}: an encrypted task needs a key; {HOW_TO_MAKE}"))
    return keys
