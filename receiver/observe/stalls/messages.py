"""Tell which chords a task leads to.

A chord only learns of a member when that ends. But the id of the chord's group is in the message of every task that
leads to it: a member, an earlier step of a member, their retries and replacements, and the tasks of an inner chord.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.protocol.celery import PAYLOAD_VERSION
from orbit.sdk import InvalidConfiguration
from receiver.encryption.messages import decrypted
from receiver.flows.results import stored_id
from receiver.repair.prune.chords import PARTS, REQUESTS, searched
from receiver.repair.prune.outbox import sizes
from receiver.repair.prune.removal import batches

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Mapping, Sequence

    from receiver.inbox.access import Rows

_NEVER_ESCAPED: Final = re.compile(r"[\w.:-]+")


class Message(NamedTuple):
    """The readable `text` of a message. Unless it `is_whole`, the message can also lead to chords that this lacks."""

    text: bytes
    is_whole: bool

    def leads_to(self, chords: Iterable[str]) -> set[str]:
        """Return those of these groups' ids that the message has."""
        return {chord for chord in chords if chord.encode() in self.text}


def is_searchable(chord: str) -> bool:
    """Whether every serializer writes this id as it is. An application can choose any text."""
    return _NEVER_ESCAPED.fullmatch(chord) is not None


async def messages_of(rows: Rows, keys: Sequence[str]) -> AsyncIterator[tuple[str, Message]]:
    """Yield the keys of Celery's tasks with their messages. Raises NotCommitted. Safe to cancel."""
    missing = set(keys)
    for batch in batches((await sizes(rows, keys)).items()):
        for key, _, request in await rows.fetch(REQUESTS, keys=batch):
            missing.discard(key)
            if (message := await _message_in(rows, request)) is not None:
                yield key, message
    for key in missing:  # a separate Orbit keeps its tasks when a restore removes their rows
        yield key, Message(b"", is_whole=False)


async def _message_in(rows: Rows, request: bytes) -> Message | None:
    """Return None for a task that is not Celery's, or that no worker could read either."""
    try:
        task = json.loads(request)
        if task.get("payload_version") != PAYLOAD_VERSION:
            return None
        stored = task["payload"]
        if "stored" in stored and (parts := await rows.fetch(PARTS, sha256=str(stored["stored"]["sha256"]))):
            # The announcement of a large task refers to that task's message, and has its own end.
            stored |= json.loads("".join(part for (part,) in parts))
        return _decoded(stored)
    except (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError):
        return None


def _decoded(stored: Mapping[str, Any]) -> Message:
    try:
        text, is_whole, _ = searched(decrypted(stored))
    except InvalidConfiguration:  # a web process need not have the keys
        text, is_whole = searched(stored).text, "no_steps" in stored
    if group := stored["headers"].get("group"):
        text += stored_id(group).encode()
    # Such a task carries the messages of other tasks, which can be encrypted or stored elsewhere.
    is_carrier = stored.get("end", {}).get("state") == "CARRIED"
    return Message(text, is_whole and not is_carrier)
