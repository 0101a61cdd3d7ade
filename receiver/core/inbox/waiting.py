"""The entries that wait in the inbox's queue, and the choice of those that form the next batch. No I/O.

The rules for batches are:

1. Events that arrive during a transaction go together. With a handler, the size of batches follows its speed. Calls
   that await their statements only wait while no transaction is free, because each makes its batch take longer.
2. The events of one task and its manual retries are stored one after the other, in the order in which they arrived.
3. An event has a low priority if it was tried before, must run alone, or has a type that the handler does not know.
   Such events share no transaction with the others, and get at most half of the transactions. They get all while they
   succeed and no other event waits, as after a fix.
4. After a deadlock, all batches are smaller, and grow slowly; see `sizing`.
5. A queue that is `in_order` runs one transaction at a time, and no event overtakes another that is still undecided.
6. An event whose type is not known to only send writes has its own transaction. If it is for a batch function, it can
   share that with the other events of this function.
7. A stuck call that runs alone holds up all others. So such retries run one at a time until they succeed, and after one
   was stuck, the next waits for as long.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Final

from orbit.mysql.group_commit import BatchLimits
from receiver.core.inbox.decision import LARGEST_BATCH
from receiver.core.inbox.habit import Habit
from receiver.core.inbox.retries import family_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence

    from receiver.core.inbox.decision import Conditions
    from receiver.core.inbox.entry import Entry
    from receiver.core.inbox.sizing import BatchSizer

LIMITS: Final = BatchLimits(commands=LARGEST_BATCH)
"""While a transaction runs, another one only begins once a full batch, `enough` events or `enough_bytes` are waiting,
or after `patience_s`.
"""
_FULL: Final = 1 + 1e-9
"""The sum of the entries' shares in a full batch, with room for rounding."""


def _ids_of(entry: Entry) -> tuple[str, str, str]:
    return entry.event.task_id, family_of(entry.event), entry.event.event_id


class WaitingEntries:
    """The entries that are in no transaction, oldest first."""

    def __init__(
        self,
        sizer: BatchSizer,
        habit_of: Callable[[Entry], Habit],
        *,
        batch_size: int,
        transactions: int,
        in_order: bool,
    ) -> None:
        self._sizer = sizer
        self._habit_of = habit_of
        self._lone_retries_from = -math.inf
        self._batch_size = batch_size
        self._transactions = transactions
        self._in_order = in_order
        self._entries: deque[Entry] = deque()
        self._do_retries_succeed: bool | None = None

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries)

    def add(self, entries: Sequence[Entry]) -> None:
        self._entries.extend(entries)

    def put_back(self, entries: Sequence[Entry]) -> None:
        """Return entries to the front, so that no later event of their tasks overtakes them."""
        self._entries.extendleft(reversed(entries))

    def take_expired(self, conditions: Conditions) -> list[Entry]:
        """Take the entries whose next try may no longer begin."""
        late = {entry for entry in self._entries if conditions.now > entry.start_by or conditions.forbid_retry(entry)}
        return self._take(late)

    def take_surplus(self, count: int, waiting_since: float, *, low_priority: bool) -> list[Entry]:
        """Take up to so many of the newest deliveries of one priority that have waited since that time, untried."""
        surplus: list[Entry] = []
        staying_task_ids: set[str] = set()  # a later event of a task must not overtake one that goes back to Orbit
        for entry in reversed(self._entries):
            is_idle = not entry.started and entry.not_before <= waiting_since
            may_leave = entry.epoch and entry.low_priority == low_priority and is_idle
            if may_leave and len(surplus) < count and entry.event.task_id not in staying_task_ids:
                surplus.append(entry)
            else:
                staying_task_ids.add(entry.event.task_id)
        return self._take(set(surplus))

    def _take(self, chosen: Collection[Entry]) -> list[Entry]:
        taken = [entry for entry in self._entries if entry in chosen]
        self._entries = deque(entry for entry in self._entries if entry not in chosen)
        return taken

    def batches_of(self, entries: Sequence[Entry]) -> float:
        """Return how many batches these entries would fill now."""
        return sum(1 / self._full_batch(entry) for entry in entries)

    def has_enough_for_batch(self) -> bool:
        first = self._entries[0]
        if first.function is not None and not (first.function.batch or self._sizer.only_queues(first.event)):
            return True
        if len(self._entries) >= min(first.largest_batch, self._full_batch(first), LIMITS.enough):
            return True
        # The size counts twice, as in `take_batch`.
        return 2 * sum(len(entry.event.text) for entry in self._entries) >= LIMITS.enough_bytes

    def _full_batch(self, entry: Entry) -> int:
        """Return how many entries like this one fill a batch. In a mixed batch, each takes its share."""
        if entry.function is None or entry.is_stored:  # it locks none of the user's rows
            return self._batch_size
        if not entry.function.batch and self._habit_of(entry) is not Habit.SHARES:
            return 1
        return self._sizer.largest_batch(entry.event)

    def _company_of(self, entry: Entry) -> object:
        """Return what the entries of a batch have in common by rule 6. `_full_batch` keeps single calls apart."""
        is_batch_function = entry.function is not None and entry.function.batch
        return entry.function if is_batch_function and self._habit_of(entry) is not Habit.SHARES else None

    def note_stuck(self, entry: Entry, took_s: float, now: float) -> None:
        if self._is_lone_retry(entry):
            self._lone_retries_from = now + took_s

    def _is_lone_retry(self, entry: Entry) -> bool:
        return entry.low_priority and self._habit_of(entry) >= Habit.ALONE

    def _may_begin_lone_retry(self, running: Collection[list[Entry]], now: float) -> bool:
        is_one_running = any(self._is_lone_retry(batch[0]) for batch in running)
        return now >= self._lone_retries_from and (bool(self._do_retries_succeed) or not is_one_running)

    def note_retry(self, *, has_succeeded: bool) -> None:
        """Note the try of an event with a low priority. One failure outweighs all successes, until `forget_retries`.

        Calls that wait for each other's rows also succeed in turn, and more of them at once would only time out more.
        """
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
        busy_ids: set[str] = set()
        for running_batch in running:
            for entry in running_batch:
                busy_ids.update(_ids_of(entry))
        is_low_priority_full = self._is_low_priority_full(running)
        may_begin_lone_retry = self._may_begin_lone_retry(running, now)

        batch: list[Entry] = []
        skipped: list[Entry] = []
        max_entries, size_bytes, shares = self._batch_size, 0, 0.0
        company: object = None
        while self._entries and len(batch) < max_entries:
            entry = self._entries.popleft()
            if entry.caller.has_left:
                continue
            ids = _ids_of(entry)
            if batch:
                fits = entry.low_priority == batch[0].low_priority and self._company_of(entry) is company
            else:
                is_held_back = is_low_priority_full or (not may_begin_lone_retry and self._is_lone_retry(entry))
                fits, company = not (entry.low_priority and is_held_back), self._company_of(entry)
            if fits and entry.not_before <= now and busy_ids.isdisjoint(ids):
                # The size counts twice, because the result is written to the inbox and to the task's row in the views.
                size_bytes += 2 * len(entry.event.text.encode())
                shares += 1 / self._full_batch(entry)
                if batch and (shares > _FULL or size_bytes > LIMITS.size_bytes or len(batch) >= entry.largest_batch):
                    skipped.append(entry)
                    break
                max_entries = min(max_entries, entry.largest_batch)
                entry.sent = True
                batch.append(entry)
            else:
                skipped.append(entry)
                if self._in_order:
                    break
            busy_ids.update(ids)  # also if it was skipped, so that later events of its task stay behind it
        self._entries.extendleft(reversed(skipped))
        return batch
