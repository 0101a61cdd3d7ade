"""The entries that need no call, and the choice of those that form the next batch. No I/O.

1. Events that arrive during a transaction go together.
2. The events of one task and its manual retries are stored one after the other, in the order in which they arrived.
3. An event has a low priority if it was tried before, must run alone, or has a type that the handler does not know.
   Such events share no transaction with the others, and get at most half of the transactions. They get all while they
   succeed and no other event waits, as after a fix.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from receiver.core.inbox.batch import LIMITS, Batch
from receiver.core.inbox.retries import family_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from receiver.core.inbox.entry import Entry


def _ids_of(entry: Entry) -> tuple[str, str, str]:
    return entry.event.task_id, family_of(entry.event), entry.event.event_id


class WaitingEntries:
    """Those that are in no transaction, oldest first."""

    def __init__(self, *, batch_size: int, transactions: int) -> None:
        self._batch_size = batch_size
        self._transactions = transactions
        self._entries: deque[Entry] = deque()
        self._do_retries_succeed: bool | None = None

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries)

    def append(self, entry: Entry) -> None:
        self._entries.append(entry)

    def put_back(self, entries: Sequence[Entry]) -> None:
        """Return entries to the front, so that no later event of their tasks overtakes them."""
        self._entries.extendleft(reversed(entries))

    def remove(self, entries: Collection[Entry]) -> None:
        gone = set(entries)
        self._entries = deque(entry for entry in self._entries if entry not in gone)

    def has_enough_for_batch(self) -> bool:
        if len(self._entries) >= min(self._entries[0].largest_batch, self._batch_size, LIMITS.enough):
            return True
        # The size counts twice, as in a `Batch`.
        return 2 * sum(len(entry.event.text) for entry in self._entries) >= LIMITS.enough_bytes

    def note_retry(self, *, has_succeeded: bool) -> None:
        """Note the try of an event with a low priority. One failure outweighs all successes, until `forget_retries`."""
        self._do_retries_succeed = has_succeeded and self._do_retries_succeed is not False

    def forget_retries(self) -> None:
        self._do_retries_succeed = None

    def _is_low_priority_full(self, running: Collection[list[Entry]]) -> bool:
        if sum(batch[0].low_priority for batch in running) < max(1, self._transactions // 2):
            return False
        return not (self._do_retries_succeed and all(entry.low_priority for entry in self._entries))

    def take_batch(self, running: Collection[list[Entry]], now: float) -> list[Entry]:
        """Take the oldest entry that can begin, and the next ones that can go with it."""
        # No entry may begin while an earlier one has the same task, family or event.
        busy_ids = {each for running_batch in running for entry in running_batch for each in _ids_of(entry)}
        is_low_priority_full = self._is_low_priority_full(running)

        batch = Batch()
        skipped: list[Entry] = []
        while self._entries:
            entry = self._entries.popleft()
            ids = _ids_of(entry)
            if batch.entries:
                fits = entry.low_priority == batch.entries[0].low_priority
            else:
                fits = not (entry.low_priority and is_low_priority_full)
            if not (fits and entry.not_before <= now and busy_ids.isdisjoint(ids)):
                skipped.append(entry)
            elif batch.try_add(entry, self._batch_size):
                entry.sent = True
            else:
                skipped.append(entry)
                break
            busy_ids.update(ids)  # also if it was skipped, so that later events of its task stay behind it
        self._entries.extendleft(reversed(skipped))
        return batch.entries
