"""Encrypt and decrypt the arguments and results of tasks with `encrypted=True`, using the keys in the settings.

A *ciphertext* is ASCII: the id of its key, a colon, and in base64 a nonce followed by the cipher's output. Stored tasks
have this format, so it may never change. The cipher is AES-256-SIV.
"""

from __future__ import annotations

import binascii
import secrets
from base64 import b64decode, b64encode
from typing import Final

from orbit.runtime.advice import as_typed
from orbit.sdk.errors import InvalidConfiguration
from receiver.core.handler.sql.guard import Advice
from receiver.core.inbox.cause import HasSubject
from receiver.encryption.keys import HOW_TO_MAKE, KEYS_SETTING, Key, configured_keys
from receiver.outbox.records.inserts import DIGEST_LENGTH

_MAX_DIGESTS: Final = 7
"""`argument_digests` is stored in one label (a short text) of the task, and this many digests fit into it."""
_NONCE_BYTES: Final = 16
_OVERHEAD_BYTES: Final = 64
"""An upper bound for what the key's id, the nonce and the cipher's tag add to a ciphertext."""


class KeyMissing(InvalidConfiguration, HasSubject):
    """This process lacks the key of a ciphertext. Another process, or a later deploy, can have it."""


class Damaged(ValueError):
    """A ciphertext has been changed or cut short, so that it fails authentication."""


def encrypt(plaintext: bytes, *, repeatable_for: str | None = None) -> str:
    """Encrypt with the first configured key, and return the ciphertext. Raises InvalidConfiguration.

    With `repeatable_for`, the nonce is derived from that name, so that the same name and plaintext give the same
    ciphertext.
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
        # The receiver does not log an exception's message, but only its `Advice`.
        missing.add_note(Advice(f"it needs the encryption key {key_id!a}"))
        # The `subject` is sent to Orbit, and a damaged ciphertext can begin with anything.
        missing.subject = key_id if key_id.isalnum() else ""
        raise missing
    try:
        data = b64decode(ciphertext.partition(":")[2])
        return key.cipher.decrypt(data[_NONCE_BYTES:], [data[:_NONCE_BYTES]])
    except (InvalidTag, binascii.Error, ValueError):
        raise Damaged("an encrypted text has been changed or cut short") from None


def key_id_of(ciphertext: str) -> str:
    return ciphertext[:8]


def max_ciphertext_length(plain_bytes: int) -> int:
    """Return an upper bound for the length of the ciphertext of this many bytes."""
    return plain_bytes * 4 // 3 + _OVERHEAD_BYTES


def argument_digests(task_key: str, arguments: bytes) -> str:
    """Return a keyed digest of a task's arguments for each encryption key, separated by spaces.

    `task_key` is the task's idempotency key. When that is submitted twice, the two calls must be compared, but their
    ciphertexts always differ. They have the same arguments if they share a digest. That comparison needs no encryption
    key, and still works after a change of keys, if both calls had one key in common. Tasks with different idempotency
    keys never share a digest. Raises InvalidConfiguration.
    """
    text = b"arguments\n" + task_key.encode(errors="surrogatepass") + b"\n" + arguments
    return " ".join(key.digest(text).hex()[:DIGEST_LENGTH] for key in _require_keys()[:_MAX_DIGESTS])


def _require_keys() -> tuple[Key, ...]:
    if not (keys := configured_keys()):
        raise InvalidConfiguration(as_typed(f"{KEYS_SETTING}: an encrypted task needs a key; {HOW_TO_MAKE}"))
    return keys
