"""Readable descriptions of the regular expressions that msgspec quotes when it refuses a request."""

from __future__ import annotations

from typing import Final, get_args

from orbit.protocol.http.tasks import Code, ConcurrencyKey, Id, Name, Time, Version

_WORDS: Final = (
    (Id, "32 lowercase hexadecimal digits"),
    (Name, "ASCII letters, digits, dots, underscores or hyphens, the first alphanumeric"),
    (ConcurrencyKey, "visible ASCII characters without blanks"),
    (Time, "a UTC time such as 2026-01-31T08:15:00Z"),
    (Version, "a positive decimal number as a string"),
    (Code, "capital letters, digits or underscores, such as NOT_DELIVERED"),
)


def in_words(message: str) -> str:
    """Replace the regular expression in the message of a ValidationError."""
    for kind, words in _WORDS:
        message = message.replace(f"`str` matching regex {get_args(kind)[1].pattern!r}", words)
    return message.replace(" - at `key` in `$", " as the name of each entry - at `$")
