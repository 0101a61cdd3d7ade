"""Tell which chords a task leads to.

A chord only learns of a member when that ends. But the id of the chord's group is in the message of every task that
leads to it: a member, an earlier step of a member, their retries and replacements, and the tasks of an inner chord.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit.sdk import InvalidConfiguration
from receiver.encryption.messages import decrypted
from receiver.records.access import LONG_AGO
from receiver.records.outbox.blocked import REQUESTS
from receiver.records.outbox.pruning import sizes
from receiver.records.results.rows import stored_id
from receiver.repair.prune.chords import Searched, message_in, searched
from receiver.repair.prune.removal import batches

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping, Sequence

    from receiver.records.access import Rows


async def messages_of(rows: Rows, keys: Sequence[str]) -> AsyncIterator[tuple[str, Searched]]:
    """Yield the keys of Celery's tasks with their messages. Raises NotCommitted. Safe to cancel."""
    missing = set(keys)
    for batch in batches((await sizes(rows, keys)).items()):
        for key, _, request in await rows.fetch(REQUESTS, keys=batch):
            missing.discard(key)
            if (message := await message_in(rows, request, _decoded)) is not None:
                yield key, message
    for key in missing:  # a separate Orbit keeps its tasks when a restore removes their rows
        yield key, Searched(b"", is_whole=False, sent_at=LONG_AGO)


def _decoded(stored: Mapping[str, Any]) -> Searched:
    try:
        text, is_whole, sent_at = searched(decrypted(stored))
    except InvalidConfiguration:  # a web process need not have the keys
        text, is_whole, sent_at = searched(stored)._replace(is_whole="no_steps" in stored)
    if group := stored["headers"].get("group"):
        text += stored_id(group).encode()
    # Such a task carries the messages of other tasks, which can be encrypted or stored elsewhere.
    is_carrier = stored.get("end", {}).get("state") == "CARRIED"
    return Searched(text, is_whole and not is_carrier, sent_at)
