"""The *line*: the undecided entries that need a call, in the order in which their calls take effect. No I/O.

The next call begins when the earlier ones have committed, or have *announced* the names of their locks; see
`calls.turn`.

1. A transaction already opens when the one before has returned from its calls. The calls of a batch that just sends
   writes even begin then, as if both were one batch.
2. A call that must wait for its turn does so in its open transaction, but only briefly. Then it is *parked*: it is
   rolled back, keeps its position and its names, and is repeated when these are free. So a backlog under one name
   occupies neither transactions nor MySQL's sessions.
3. Only neighbours share a transaction, and only if their calls just send writes, or are one batch function's.
4. Two events of one task and its manual retries are never in open transactions at once.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import dropwhile, islice, takewhile
from typing import TYPE_CHECKING, Final, Protocol

from receiver.core.inbox.batch import Batch
from receiver.core.inbox.retries import family_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence, Set

    from receiver.core.inbox.calls.profile import CallProfile
    from receiver.core.inbox.entry import Entry, OpenTransaction

WAIT_IN_PLACE_S: Final = 0.25
"""A call is parked once those that it waits for have made no step for so long. That is well below MySQL's limits for an
idle session and for a lock, in case one of them needs a row of the waiting transaction."""


class Planner(Protocol):
    def profile_of(self, entry: Entry) -> CallProfile | None:
        """Return None if the entry needs no call."""

    def full_batch(self, entry: Entry) -> int:
        """Return how many entries like this one fill a batch."""


class Place:
    """An open transaction in the line, as `calls.turn.Place` describes it. Its waits are safe to cancel."""

    def __init__(self, line: Line, entries: list[Entry], *, is_unnamed: bool, begins_early: bool) -> None:
        self._line = line
        self.entries = entries
        self._is_unnamed = is_unnamed
        self.begins_early = begins_early
        self._names: frozenset[int] | None = None
        self.has_returned = self.is_revoked = False
        self.moved_at = asyncio.get_running_loop().time()

    async def wait_to_begin(self) -> bool:
        if self.begins_early:
            return not self.is_revoked
        return await self._wait_for(lambda entry: self._is_unnamed or entry.names is None)

    def claim(self, names: frozenset[int] | None) -> bool:
        self._names = names
        for entry in self.entries:
            if entry.names != names:
                entry.names = None  # later calls must not rely on what it has announced before
        is_free = not self.is_revoked and not any(map(self._must_follow, self._line.before(self)))
        if is_free:
            self.moved_at = asyncio.get_running_loop().time()
        return is_free

    async def wait_to_send(self) -> bool:
        return await self._wait_for(self._must_follow)

    def announce(self) -> None:
        if any(entry.names != self._names for entry in self.entries):
            self._set_names()
            self._line.note_change()

    def note_return(self) -> None:
        self.has_returned, self.moved_at = True, asyncio.get_running_loop().time()
        self._line.note_change()

    def _set_names(self) -> None:
        for entry in self.entries:
            entry.names = self._names

    def _must_follow(self, earlier: Entry) -> bool:
        return self._names is None or earlier.names is None or not self._names.isdisjoint(earlier.names)

    async def _wait_for(self, is_in_the_way: Callable[[Entry], bool]) -> bool:
        now = asyncio.get_running_loop().time
        began_at = now()
        while not self.is_revoked:
            first = next(filter(is_in_the_way, self._line.before(self)), None)
            if first is None:
                self.moved_at = now()
                return True
            deadline = (began_at if first.place is None else first.place.moved_at) + WAIT_IN_PLACE_S
            # Even if the line keeps moving, an open transaction must not wait for all of it.
            if (deadline := min(deadline, began_at + 2 * WAIT_IN_PLACE_S)) <= now():
                return False
            await self._line.until_change(deadline)
        return False


class Line:
    """`on_change` is called when another transaction may be able to open."""

    def __init__(self, planner: Planner, on_change: Callable[[], object]) -> None:
        self._planner = planner
        self._on_change = on_change
        self._entries: list[Entry] = []
        self._changed = asyncio.Event()

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries)

    @property
    def waiting(self) -> Iterator[Entry]:
        return (entry for entry in self._entries if entry.place is None)

    def before(self, place: Place) -> Iterator[Entry]:
        return takewhile(lambda entry: entry.place is not place, self._entries)

    def append(self, entry: Entry) -> None:
        self._entries.append(entry)

    def insert_next(self, entries: Sequence[Entry]) -> None:
        """Put entries ahead of all that have not been tried yet."""
        tried = (index for index, entry in enumerate(self._entries, 1) if entry.was_opened)
        position = max(tried, default=0)
        self._entries[position:position] = entries

    def remove(self, entries: Collection[Entry]) -> None:
        gone = set(entries)
        self._entries = [entry for entry in self._entries if entry not in gone]
        self.note_change()

    def revoke_behind(self, leaving: Collection[Entry]) -> None:
        """Keep the open transactions behind these entries from taking a turn. The entries must come again first."""
        gone = set(leaving)
        for later in dropwhile(lambda entry: entry not in gone, self._entries):
            if later.place is not None:
                later.place.is_revoked = True

    def close(self, place: OpenTransaction) -> None:
        """The transaction has ended. Its entries keep their positions until they are removed."""
        for entry in place.entries:
            entry.place = None
        self.note_change()

    def note_change(self) -> None:
        self._changed.set()
        self._changed.clear()
        self._on_change()

    async def until_change(self, deadline: float) -> None:
        """Wait at most until this time of the loop. Safe to cancel."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await self._changed.wait()

    def open_next(self, busy_families: Set[str], now: float) -> Place | None:
        """Return the next transaction that can open. The tasks of `busy_families` have events elsewhere."""
        finishing: OpenTransaction | None = None
        taken_names: set[int] = set()
        families = set(busy_families)
        is_any_unreturned = False
        for index, entry in enumerate(self._entries):
            place, names = entry.place, entry.names
            is_ready = entry.is_ready(now) and family_of(entry.event) not in families
            if names is not None:
                if is_ready and finishing is None and taken_names.isdisjoint(names):
                    return self._open(index, families, now, is_early=False)
                taken_names |= names
                is_any_unreturned |= place is None or not place.has_returned
            elif place is None:
                # It only opens ahead once, in case the transaction before takes long to finish.
                must_wait = (is_any_unreturned or (index > 0 and entry.was_opened)) and self._is_unnamed(entry)
                if not is_ready or must_wait or (finishing is not None and entry.was_opened):
                    return None
                return self._open(index, families, now, is_early=finishing is not None)
            elif place.has_returned and finishing in {None, place}:
                finishing = place
            else:
                return None
            families.add(family_of(entry.event))
        return None

    def _is_unnamed(self, entry: Entry) -> bool:
        profile = self._planner.profile_of(entry)
        return entry.names is None and (entry.needs_turn_first or (profile is not None and profile.is_unnamed))

    def _open(self, index: int, busy_families: set[str], now: float, *, is_early: bool) -> Place | None:
        first, batch = self._entries[index], Batch()
        kind = self._kind_of(first)
        is_complete = True
        for entry in islice(self._entries, index, None):
            is_free = entry.is_ready(now) and family_of(entry.event) not in busy_families
            fits = entry.low_priority == first.low_priority and self._kind_of(entry) is kind
            if not (is_free and fits and batch.try_add(entry, self._planner.full_batch(entry))):
                break
            busy_families.add(family_of(entry.event))
        else:
            is_complete = len(batch.entries) >= min(first.largest_batch, self._planner.full_batch(first))
        if is_early and not is_complete:  # further events may arrive until the transaction before has committed
            return None
        begins_early = is_early and kind is None and len(batch.entries) > 1
        place = Place(self, batch.entries, is_unnamed=self._is_unnamed(first), begins_early=begins_early)
        for entry in batch.entries:
            entry.place, entry.sent, entry.was_opened = place, True, True
        return place

    def _kind_of(self, entry: Entry) -> object:
        """Return what the entries of a batch have in common: None if they just send writes, or their batch function."""
        profile = self._planner.profile_of(entry)
        if profile is None or profile.can_batch:
            return None
        return entry.function if entry.function is not None and entry.function.batch else entry
