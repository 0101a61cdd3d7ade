"""`first_time` with a `source`: records a message of any sender, such as a webhook or a broker, in `receiver_messages`.

If two deliveries come at once, the second waits at its INSERT until the first one's transaction has ended.
"""

from __future__ import annotations

import json
from datetime import UTC, date, datetime
from enum import Enum
from typing import TYPE_CHECKING, Final
from uuid import UUID

from receiver.receipts.content import Conflict, differs, part_to_store
from receiver.receipts.records import messages

if TYPE_CHECKING:
    from receiver.receipts.first_time.connections import Connection

_ADVICE_IF_EMPTY: Final = {
    "source": 'name the sender, as in source="stripe"',
    "key": "if the sender has no ids, pass the fields that identify an event, as in key=(type, recipient, timestamp)",
    "a part of key": 'if that field is optional, write `field or "-"`',
}


class Message:
    """A message with its checked source and key. Raises TypeError and ValueError.

    `content` is an optional digest of what the message says. A known key with another digest is a Conflict, because
    that may be a different message.
    """

    def __init__(self, source: object, key: object, content: str | None) -> None:
        if not isinstance(source, str):
            raise TypeError(f"first_time: source must be a str, not {type(source).__name__}")
        self._source, self._key, self._content = _part_text(source, "source"), _key_text(key), content
        self._row = {
            "source_hex": _checked_hex(self._source, "source", messages.SOURCE_CHARACTERS),
            "key_hex": _checked_hex(self._key, "key", messages.KEY_CHARACTERS),
            "content": content and part_to_store(content),
        }

    def record(self, connection: Connection) -> bool:
        """Insert the message's row, and return whether it is new. Raises Conflict."""
        insert, read, row = messages.INSERT, messages.READ_CONTENT, self._row
        if connection.is_sqlite:  # an application's tests, for which no migration of ours has made the table
            connection.fetch(messages.SQLITE_CREATE, {})
            insert, read = messages.SQLITE_INSERT, messages.SQLITE_READ_CONTENT
            row = {"source": self._source, "key": self._key, "content": row["content"]}
        if connection.insert(insert, row, has_ascii_key=self._source.isascii() and self._key.isascii()):
            return True
        if self._content is not None and any(
            differs(stored, self._content) for (stored,) in connection.fetch(read, row)
        ):
            raise Conflict(
                f"first_time: the source {self._source!r} has sent the key {self._key!r} before, with other content;"
                " check whether these are two messages, or whether the content differs between deliveries"
            )
        return False


def _key_text(key: object) -> str:
    """Return the stored form of a key. For a tuple, that is a JSON list of texts: `("a", 7)` becomes `["a","7"]`.

    This form may never change, or a message that an earlier release has recorded would count as new.
    """
    if not isinstance(key, tuple | list):
        return _part_text(key, "key")
    if not key:
        raise ValueError("first_time: key is empty")
    return json.dumps([_part_text(part, "a part of key") for part in key], ensure_ascii=False, separators=(",", ":"))


def _part_text(part: object, name: str) -> str:
    if isinstance(part, Enum):
        part = part.value
    if isinstance(part, datetime) and part.tzinfo is not None:
        part = part.astimezone(UTC)
    if isinstance(part, date):
        return part.isoformat()
    if isinstance(part, bytes):
        try:
            part = part.decode()
        except UnicodeDecodeError:
            raise ValueError(f"first_time: {name} is not UTF-8; pass its .hex()") from None
    if part is None or (isinstance(part, str) and not part.strip()):
        raise ValueError(
            f"first_time: {name} is None or empty, so all such messages would count as one; {_ADVICE_IF_EMPTY[name]}"
        )
    if isinstance(part, bool) or not isinstance(part, str | int | UUID):
        raise TypeError(f"first_time: {name} must be a str, an int, bytes, a UUID or a date, not {type(part).__name__}")
    return str(part)


def _checked_hex(text: str, name: str, max_characters: int) -> str:
    """Return a text's UTF-8 in hexadecimal, so that the character set of the application's connection cannot change it.

    The length is checked here, because MySQL would silently cut a long text unless it is in its strict mode.
    """
    if len(text) > max_characters:
        raise ValueError(
            f"first_time: {name} has {len(text)} characters, but at most {max_characters} fit; pass its digest"
        )
    try:
        return text.encode().hex()
    except UnicodeEncodeError:
        raise ValueError(f"first_time: {name} is not valid Unicode") from None
