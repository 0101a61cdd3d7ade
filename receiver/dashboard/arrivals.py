"""Pair the messages of `first_time` with their tasks, whose id or key is `SOURCE:KEY`."""

from __future__ import annotations

import shlex
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.celery import ID_LENGTH
from orbit.runtime.advice import as_typed
from receiver.receipts.message_search import search_messages
from receiver.tracking.history import find_last_sent

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.receipts.message_search import Lookup
    from receiver.receipts.records.message_search import StoredMessage
    from receiver.tracking.reader import Task, TaskReader

MAX_SHOWN: Final = 20
"""Each message costs a search for its task."""


class Arrival(NamedTuple):
    """A message, with its task if that was found. `alias` is empty for the receiver's database."""

    message: StoredMessage
    alias: str
    task: Task | None

    @property
    def is_id_too_long(self) -> bool:
        """Whether Orbit could not tell this message's task from another one whose id begins alike."""
        return len(self.message.task_id) > ID_LENGTH

    @property
    def prune_command(self) -> str:
        """The shell command that lets a resend through."""
        # `as_typed` must not see the sender's text, because it would rewrite a command in there too.
        options = shlex.join(["--source", self.message.source, "--key", self.message.key])
        return f"{as_typed('receiver prune --messages')} {options}"


class Arrivals(NamedTuple):
    """The first messages that a search has found, how many more there are, and what could not be searched."""

    shown: list[Arrival]
    more: int
    gaps: list[str]


async def find_arrivals(reader: TaskReader, lookups: Sequence[Lookup]) -> Arrivals:
    """Find messages and their tasks. Raises what `TaskReader` raises. Safe to cancel."""
    search = await search_messages(reader.lanes, lookups)
    shown = [
        Arrival(message, alias, await find_last_sent(reader, message.task_id))
        for message, alias in islice(search.found.items(), MAX_SHOWN)
    ]
    return Arrivals(shown, len(search.found) - len(shown), search.gaps)
