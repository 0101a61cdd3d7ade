"""Values in messages: identifiers, decimal counters, UTC times, names and secrets.

Each `parse_` function gets an untrusted value and its path. It returns the value, or raises `InvalidValue(path,
reason)`.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import secrets
import time
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from os import urandom
from typing import Final, final

from orbit.protocol.errors import InvalidValue

_ID: Final = re.compile(r"[0-9a-f]{32}")
_COUNTER: Final = re.compile(r"[1-9][0-9]{0,19}")
# The last of the 43 base64url characters of a secret only has four significant bits. The other two must be zero.
_SECRET: Final = re.compile(r"[A-Za-z0-9_-]{42}[AEIMQUYcgkosw048]")
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
KEY_PATTERN: Final = "[!-~]{1,128}"
"""The regular expression for keys that users choose. It must match the whole key."""
_KEY: Final = re.compile(KEY_PATTERN)
_TIME: Final = re.compile(r"([0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2})(?:\.([0-9]{1,6}))?Z")
_ANY_TIME: Final = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2})(?:\.([0-9]{1,9}))?"
    r"(?:Z|([+-])([01][0-9]|2[0-3]):([0-5][0-9]))"
)

COUNTER_MAX: Final = 2**64 - 1
COUNT_MAX: Final = 2**31 - 1
"""The maximum for JSON integers in messages. Larger numbers are sent as counters."""


def new_id() -> str:
    """Return a new identifier: 32 lowercase hexadecimal digits.

    It begins with the time in milliseconds, so new rows are next to each other in a table. With random ids, each row
    would be on another page, and most pages of a large table are not in memory. The other 80 bits are random.
    """
    return new_ids(1)[0]


def new_ids(count: int) -> list[str]:
    """Return several new identifiers, with one system call."""
    begin = f"{time.time_ns() // 1_000_000:012x}"
    text = urandom(10 * count).hex()
    return [begin + text[at : at + 20] for at in range(0, len(text), 20)]


def unix_time_of(identifier: str) -> float:
    """Return when an identifier of `new_id` was made, by its maker's clock."""
    return int(identifier[:12], 16) / 1000


def parse_id(value: object, path: str) -> str:
    """Parse an identifier: exactly 32 lowercase hexadecimal digits."""
    if not isinstance(value, str) or _ID.fullmatch(value) is None:
        raise InvalidValue(path, "must be 32 lowercase hexadecimal digits")
    return value


def parse_counter(value: object, path: str) -> int:
    """Parse a counter (epoch, sequence, version): a decimal string from 1 to 2^64-1 without leading zeros."""
    if not isinstance(value, str) or _COUNTER.fullmatch(value) is None or (number := int(value)) > COUNTER_MAX:
        raise InvalidValue(path, "must be a decimal string from 1 to 18446744073709551615")
    return number


def parse_name(value: object, path: str, *, max_length: int = 64) -> str:
    """Parse a name: ASCII letters, digits, dots, underscores and hyphens, the first a letter or digit."""
    if not isinstance(value, str) or not 1 <= len(value) <= max_length or _NAME.fullmatch(value) is None:
        raise InvalidValue(
            path,
            f"must be 1 to {max_length} ASCII letters, digits, dots, underscores or hyphens, the first alphanumeric",
        )
    return value


def parse_key(value: object, path: str) -> str:
    """Parse a key that a user has chosen: 1 to 128 visible ASCII characters."""
    if not isinstance(value, str) or _KEY.fullmatch(value) is None:
        raise InvalidValue(path, "must be 1 to 128 visible ASCII characters")
    return value


def parse_labels(value: object, path: str) -> dict[str, str]:
    """Parse the labels of an accepted task. Their limits are not checked, because a newer Orbit may have others."""
    if not isinstance(value, dict) or not all(isinstance(label, str) for label in value.values()):
        raise InvalidValue(path, "must be an object of strings")
    return dict(value)


def parse_time(value: object, path: str) -> datetime:
    """Parse a UTC time (RFC 3339) with `Z` and at most six fraction digits. The date must exist."""
    try:
        return _utc(value if isinstance(value, str) else "")
    except InvalidValue as error:
        raise InvalidValue(path, error.reason) from None


@lru_cache(maxsize=256)
def _utc(text: str) -> datetime:
    """Read the text of `parse_time`. The messages of one transaction have the same times, so they are remembered."""
    match = _TIME.fullmatch(text)
    if match is None:
        raise InvalidValue("", "must be a UTC time such as 2026-01-31T08:15:30.25Z")
    return _moment(match[1], match[2] or "", "")


def parse_any_time(value: object, path: str) -> tuple[datetime, str]:
    """Parse a time (RFC 3339) with any offset and at most nine fraction digits. Return it, and its text in UTC.

    Use this for times from other systems. The text has all fraction digits except trailing zeros. The time only has
    microseconds.
    """
    match = _ANY_TIME.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        raise InvalidValue(path, "must be a time such as 2026-01-31T08:15:30.25Z or 2026-01-31T16:15:30.25+08:00")
    local, fraction, sign, hours, minutes = match.groups()
    fraction = (fraction or "").rstrip("0")
    moment = _moment(local, fraction[:6], path)
    if sign is not None:
        offset = timedelta(hours=int(hours), minutes=int(minutes))
        try:
            moment = moment + offset if sign == "-" else moment - offset
        except OverflowError:
            raise InvalidValue(path, "is not a date and time that exists") from None
        local = format_time(moment)[:19]
    return moment, f"{local}.{fraction}Z" if fraction else f"{local}Z"


def _moment(local: str, fraction: str, path: str) -> datetime:
    """The UTC time of text that has been matched; strptime would take ten times as long."""
    try:
        # From Python 3.14 on, 24:00 would be read as the next day.
        return datetime.fromisoformat(f"{local.replace('T24', 'T99')}.{fraction or 0}Z")
    except ValueError:
        raise InvalidValue(path, "is not a date and time that exists") from None


@lru_cache(maxsize=256)
def format_time(moment: datetime) -> str:
    """Return a time as text in UTC with `Z`, without trailing zeros in the fraction.

    A value without a time zone must be in UTC, like the DATETIME columns of this project.
    """
    if moment.tzinfo is not None:
        moment = moment.astimezone(UTC).replace(tzinfo=None)
    text = moment.isoformat()
    return f"{text.rstrip('0')}Z" if moment.microsecond else f"{text}Z"


@final
class Secret:
    """32 random bytes as 43 characters of unpadded base64url. They do not appear in repr, str, format or pickles.

    Only `reveal()` returns the text. Only call it to send the secret.
    """

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    @classmethod
    def new(cls) -> Secret:
        """Return a new secret from the operating system's random generator."""
        return cls(secrets.token_urlsafe(32))

    def derive(self, purpose: str) -> Secret:
        """Calculate another secret for a purpose, always the same one (HMAC-SHA256, RFC 2104). It does not reveal this
        one."""
        digest = hmac.digest(self._text.encode(), purpose.encode(), "sha256")
        return Secret(base64.urlsafe_b64encode(digest).decode().rstrip("="))

    @classmethod
    def parse(cls, value: object, path: str) -> Secret:
        """Parse a secret. Raises InvalidValue if its length, its characters or its last character is wrong."""
        if not isinstance(value, str) or _SECRET.fullmatch(value) is None:
            raise InvalidValue(path, "must be 43 characters of unpadded base64url")
        return cls(value)

    def reveal(self) -> str:
        """Return the text, to send it."""
        return self._text

    def digest(self) -> str:
        """Return the SHA-256 in hexadecimal, to store it in a database. With 32 random bytes, no salt is needed."""
        return hashlib.sha256(self._text.encode()).hexdigest()

    def matches(self, digest: str) -> bool:
        """Return whether `digest` is that of this secret. The comparison takes constant time."""
        return hmac.compare_digest(self.digest(), digest)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and hmac.compare_digest(self._text, other._text)

    def __hash__(self) -> int:
        return hash(self._text)

    def __repr__(self) -> str:
        return "Secret(…)"

    __str__ = __repr__

    def __reduce__(self) -> str:
        raise TypeError("a Secret cannot be pickled")
