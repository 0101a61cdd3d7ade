"""Encode a serialized Celery result as ASCII text for the column `content` of `receiver_results`, and back.

A content is plain JSON, or has a prefix which says that it is base64 or a ciphertext. Existing rows have these
formats, so every later release must still read them.
"""

from base64 import b64decode, b64encode
from typing import Final

from receiver.encryption.cipher import decrypt, encrypt

_BASE64_PREFIX: Final = "base64 "
_ENCRYPTED_PREFIX: Final = "encrypted "


def encode_content(serialized: str | bytes, *, is_encrypted: bool = False) -> str:
    """Return a serializer's output as the text of a row. Raises what `encrypt` raises."""
    if is_encrypted:
        return _ENCRYPTED_PREFIX + encrypt(serialized.encode() if isinstance(serialized, str) else serialized)
    if isinstance(serialized, str) and serialized.startswith("{") and serialized.isascii():
        return serialized
    return _BASE64_PREFIX + b64encode(serialized.encode() if isinstance(serialized, str) else serialized).decode()


def decode_content(content: str) -> str | bytes:
    """Undo `encode_content`. Raises what `decrypt` raises."""
    if has_ciphertext(content):
        return decrypt(content.removeprefix(_ENCRYPTED_PREFIX))
    return b64decode(content.removeprefix(_BASE64_PREFIX)) if content.startswith(_BASE64_PREFIX) else content


def has_ciphertext(content: str) -> bool:
    """A content that is stored in several pieces must be joined first."""
    return content.startswith(_ENCRYPTED_PREFIX)
