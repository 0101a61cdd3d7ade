"""Find the Celery chords that are abandoned: no task can report to them any more, even if an operator retries it.

A chord's own rows only list the members that have already finished, so they cannot answer the question. But every task
that can lead to a member's outcome has the id of the chord's group in its message: the member itself, an earlier task
in the member's chain, or the callback of an inner chord. And every task has a row in the outbox for as long as it can
run or be retried. So this module searches the messages of all tasks that have not succeeded for that id.
"""

from __future__ import annotations

import json
import re
import zlib
from base64 import b64decode
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from orbit.protocol.celery import PAYLOAD_VERSION
from receiver.core.records.access import pyformat_sql
from receiver.core.records.outbox import pruning as outbox
from receiver.core.records.outbox.states import RowState
from receiver.core.retention.common import run_paced
from receiver.core.retention.removal import split_into_batches
from receiver.encryption.cipher import KeyMissing
from receiver.encryption.messages import decrypt_message
from receiver.flows.records.blocked import REQUESTS
from receiver.outbox.records.bodies.parts import READ_PARTS

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence

    from receiver.core.records.access import RowReader

T = TypeVar("T")

PAGE_SIZE: Final = 1000
MAX_SENDING_TIME: Final = timedelta(days=1)
"""How long after a chord's last change its tasks are assumed to have been sent, at the latest.

A message that cannot be searched keeps a chord, unless it was sent more than this much later than that change.
"""

_SEARCHABLE_TYPES: Final = frozenset(
    {"application/json", "application/x-python-serialize", "application/x-msgpack", "application/x-yaml"}
)
_SEARCHABLE_ID: Final = re.compile(r"[\w.:-]+")
"""No serializer escapes these characters."""
_ZLIB: Final = "application/x-gzip"
"""kombu's name for the compression that the steps of a long chain have."""
_MAX_DECOMPRESSED_BYTES: Final = 1024 * 1024
"""A few compressed bytes can expand to any size. No message that a worker compresses is as large as this limit."""

_READ_PARTS: Final = pyformat_sql(READ_PARTS)


class IncompleteChord(NamedTuple):
    """`key` is that of the blocked outbox row that will send the chord's callback."""

    group_id: str
    key: str | None
    changed_at: datetime


class MessageText(NamedTuple):
    """`is_whole` is false if a part of the message could not be decoded, as with bzip2."""

    text: bytes
    is_whole: bool
    sent_at: datetime

    def mentioned_groups(self, group_ids: Iterable[str]) -> set[str]:
        return {group_id for group_id in group_ids if group_id.encode() in self.text}

    def may_lead_to(self, chord: IncompleteChord, *, is_blocked: bool) -> bool:
        """Whether the task of this message may still report to the chord.

        If the search is not conclusive, the answer depends on when the message was sent. But a row that `is_blocked`,
        because it waits for a chord itself, only counts if it mentions the group. Otherwise, two failed chords could
        keep each other from being deleted for ever.
        """
        if self.mentioned_groups([chord.group_id]):
            return True
        is_conclusive = self.is_whole and is_searchable(chord.group_id)
        if is_conclusive or is_blocked:
            return False
        return self.sent_at <= chord.changed_at + MAX_SENDING_TIME


def is_searchable(group_id: str) -> bool:
    """Whether every serializer writes this id unchanged. An application can choose any text as a group id."""
    return _SEARCHABLE_ID.fullmatch(group_id) is not None


def decode_for_search(message: Mapping[str, Any]) -> MessageText:
    """Decode a stored Celery message as far as that is possible without deserializing it, which could run code.

    No I/O. A malformed message can raise any of the errors that `read_message` catches.
    """
    text, content_types = json.dumps(message).encode(), []
    compression = message["headers"].get("compression")
    if message.get("content-type"):
        content_types.append(message["content-type"])
        body = b64decode(message["body"]) if message["properties"]["body_encoding"] == "base64" else b""
        if compression == _ZLIB and (plain := _decompress(body)) is not None:
            body, compression = plain, None
        text += body
    # The internal task that sends a chord's callback carries that, serialized, in the field `end`.
    if callback := message.get("end", {}).get("callback"):
        content_types.append(callback["type"])
        text += b64decode(callback["value"])
    is_whole = _SEARCHABLE_TYPES.issuperset(content_types) and not compression
    return MessageText(text, is_whole, datetime.fromtimestamp(message.get("sent_at", 0), UTC).replace(tzinfo=None))


def _decompress(body: bytes) -> bytes | None:
    """Return None for a body that is damaged or too large."""
    stream = zlib.decompressobj()
    try:
        plain = stream.decompress(body, _MAX_DECOMPRESSED_BYTES)
    except zlib.error:
        return None
    return plain if stream.eof else None


async def find_abandoned_chords(
    rows: RowReader, receiver_names: Sequence[str], chords: Iterable[IncompleteChord]
) -> set[IncompleteChord]:
    """Return those of the chords to which no task can report any more.

    Raises NotCommitted. Safe to cancel.
    """
    abandoned = set(chords)
    if not abandoned:
        return abandoned
    async for key, state, request in _read_unsuccessful_rows(rows, receiver_names):
        if (message := await read_message(rows, request, _decrypt_and_decode)) is not None:
            is_blocked = state == RowState.BLOCKED
            # A chord's own row mentions its group too, but is no reason to keep it.
            abandoned = {
                chord
                for chord in abandoned
                if chord.key == key or not message.may_lead_to(chord, is_blocked=is_blocked)
            }
        if not abandoned:
            break
    return abandoned


async def _read_unsuccessful_rows(rows: RowReader, receiver_names: Sequence[str]) -> AsyncIterator[tuple[Any, ...]]:
    """Yield the key, state and request of each outbox row that is not discarded and has no stored success.

    A success only counts if it was stored before this search has `begun`.
    """
    async for page in rows.pages(outbox.WITHOUT_SUCCESS, PAGE_SIZE, names=list(receiver_names), begun=await rows.now()):
        for keys in split_into_batches((key, size) for key, size, is_unsuccessful in page if is_unsuccessful):
            for row in await run_paced(rows.fetch(REQUESTS, keys=keys)):
                yield row


async def read_message(rows: RowReader, request: bytes, decode: Callable[[Mapping[str, Any]], T]) -> T | None:
    """Pass the Celery message in an outbox row's `request` to `decode`. A large one is loaded from its parts.

    Return None for a task that is not Celery's, or whose message no worker could read either.
    """
    try:
        task = json.loads(request)
        if task.get("payload_version") != PAYLOAD_VERSION:
            return None
        message = task["payload"]
        if "stored" in message and (parts := await rows.fetch(_READ_PARTS, sha256=str(message["stored"]["sha256"]))):
            message = json.loads(b"".join(part for (part,) in parts))
        return decode(message)
    except (ValueError, LookupError, TypeError, AttributeError, OverflowError):
        return None


def _decrypt_and_decode(message: Mapping[str, Any]) -> MessageText:
    """Like `decode_for_search`, after decrypting. Without the encryption key, only the open fields can be searched."""
    try:
        return decode_for_search(decrypt_message(message))
    except KeyMissing:
        return decode_for_search(message)._replace(is_whole=False)
