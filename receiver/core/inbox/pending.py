"""The undecided entries of a queue, and the choice of the next transaction. No I/O.

An entry that needs a call joins the `Line`, and any other is among the `WaitingEntries`. A *retry* is an entry with a
low priority that needs a call. It has lost its position, and joins the line at the front when the `RetryBudget` allows.
"""

from __future__ import annotations

from collections import Counter, deque
from itertools import chain, islice, takewhile
from typing import TYPE_CHECKING

from receiver.core.inbox.aside import RetryBudget
from receiver.core.inbox.line import Line
from receiver.core.inbox.retries import family_of
from receiver.core.inbox.waiting import WaitingEntries

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence

    from receiver.core.inbox.calls.profile import CallProfile
    from receiver.core.inbox.calls.run import Dispatcher
    from receiver.core.inbox.entry import Entry
    from receiver.core.inbox.sizing import BatchSizer


class Pending:
    """If it is `sequential`, all entries join the line at its end. Iterating yields those in no transaction."""

    def __init__(
        self,
        on_result: Dispatcher | None,
        sizer: BatchSizer,
        on_change: Callable[[], object],
        *,
        batch_size: int,
        transactions: int,
        sequential: bool,
    ) -> None:
        self._on_result = on_result
        self._sizer = sizer
        self._batch_size = batch_size
        self._sequential = sequential
        self.line = Line(self, on_change)
        self.without_call = WaitingEntries(batch_size=batch_size, transactions=transactions)
        self._retries: deque[Entry] = deque()
        self._retries_in_line: set[Entry] = set()
        self._budget = RetryBudget()
        self._has_retry_failed = False
        self._families: Counter[str] = Counter()
        """Those of the line and of the retries."""
        self.parked: set[Entry] = set()

    def __iter__(self) -> Iterator[Entry]:
        return chain(self.line.waiting, self._retries, self.without_call)

    def __bool__(self) -> bool:
        return any(True for _ in self)

    @property
    def oldest_in_line(self) -> Entry | None:
        """The first one that is no retry."""
        return next((entry for entry in self.line if not entry.low_priority), None)

    def profile_of(self, entry: Entry) -> CallProfile | None:
        if self._on_result is None or entry.function is None or entry.is_stored:
            return None
        return self._on_result.profile_of(entry.event)

    def full_batch(self, entry: Entry) -> int:
        """Return how many entries like this one fill a batch. In a mixed batch, each takes its share."""
        if entry.function is None or (profile := self.profile_of(entry)) is None:  # it locks none of the user's rows
            return self._batch_size
        return self._sizer.largest_batch(entry.event) if entry.function.batch or profile.can_batch else 1

    def add(self, entry: Entry) -> None:
        family = family_of(entry.event)
        needs_call = entry.function is not None or entry.hands_over
        entry.is_in_line = self._sequential or needs_call or family in self._families
        if not entry.is_in_line:
            entry.low_priority |= entry.was_tried
            self.without_call.append(entry)
            return
        if entry.epoch and family in self._families and any(family_of(other.event) == family for other in self.line):
            entry.low_priority = False  # so that it does not overtake an earlier event of its task
        if self._sequential or not entry.low_priority:
            if family in self._families:
                self._bring_retries_forward(family)
            self.line.append(entry)
        elif entry.is_requested:
            self.line.insert_next([entry])
            self._retries_in_line.add(entry)
        else:
            self._retries.append(entry)
        self._families[family] += 1

    def _bring_retries_forward(self, family: str) -> None:
        """A later event of their task has arrived, which would make them stale."""
        for retry in [*self._retries_in_line, *self._retries]:
            if retry.epoch and family_of(retry.event) == family:
                retry.low_priority = False
                if retry in self._retries_in_line:
                    self._retries_in_line.remove(retry)
                else:
                    self._retries.remove(retry)
                    self.line.append(retry)

    def take_next(self, running: Collection[list[Entry]], now: float, *, overdue: bool) -> list[Entry]:
        """Return the entries of the next transaction. Unless `overdue`, a small batch waits while another one runs."""
        others = [batch for batch in running if not batch[0].is_in_line]
        is_due = self.without_call and (overdue or not running or self.without_call.has_enough_for_batch())
        if is_due and (batch := self.without_call.take_batch(others, now)):
            return batch
        self._admit_retries(now)
        if not self.line:
            return []
        busy_families = {family_of(entry.event) for entry in chain(self.without_call, self._resting(), *others)}
        place = self.line.open_next(busy_families, now)
        return [] if place is None else place.entries

    def _resting(self) -> list[Entry]:
        """Return the blocked named entries that may not be tried now. They take turns in one transaction."""
        blocked = [entry for entry in self.parked if entry.is_blocked]
        return sorted(blocked, key=lambda entry: (entry.place is None, entry.not_before))[1:]

    def _admit_retries(self, now: float) -> None:
        """They join one by one while they fail, and otherwise a batch at a time."""
        if not self._retries or now < self._budget.next_at:
            return
        if any(self._has_retry_failed or retry.place is None for retry in self._retries_in_line):
            return
        count = 1 if self._has_retry_failed else self.full_batch(self._retries[0])
        due = list(takewhile(lambda retry: retry.not_before <= now, islice(self._retries, count)))
        self._retries = deque(islice(self._retries, len(due), None))
        self._retries_in_line.update(due)
        self.line.insert_next(due)

    def note_retry(self, batch: Sequence[Entry], took_s: float, now: float, *, has_failed: bool) -> None:
        """Note the try of a batch. After a retry's failure, the others leave the line again."""
        if batch[0] not in self._retries_in_line:
            return
        self._has_retry_failed = has_failed
        if not has_failed:
            return
        if self.oldest_in_line is not None:
            self._budget.note_failure(took_s, now)
        leaving = [entry for entry in self.line.waiting if entry in self._retries_in_line and not entry.is_requested]
        self.line.remove(leaving)
        self._retries_in_line.difference_update(leaving)
        self._retries.extendleft(reversed(leaving))

    def put_back(self, entries: Sequence[Entry]) -> None:
        """Let entries wait for another try. Those of the line have kept their positions."""
        self.without_call.put_back([entry for entry in entries if not entry.is_in_line])
        self.parked.update(entry for entry in entries if entry.names is not None and not entry.low_priority)

    def remove(self, entries: Collection[Entry]) -> None:
        """Forget entries that are in no transaction."""
        gone = {entry for entry in entries if entry.is_in_line}
        if len(gone) < len(entries):
            self.without_call.remove(entries)
        if gone:
            self._families -= Counter(family_of(entry.event) for entry in gone)
            self._retries = deque(retry for retry in self._retries if retry not in gone)
            self._retries_in_line -= gone
            self.parked -= gone
            self.line.remove(gone)

    def surplus(self, count: int, waiting_since: float, *, low_priority: bool) -> list[Entry]:
        """Return up to so many of the newest deliveries of one priority that have waited since that time, untried."""
        surplus: list[Entry] = []
        staying_task_ids: set[str] = set()  # a later event of a task must not overtake one that goes back to Orbit
        for entry in reversed([*self.without_call, *self._retries, *self.line.waiting]):
            is_idle = not (entry.started or entry in self.parked) and entry.not_before <= waiting_since
            may_leave = entry.epoch and entry.low_priority == low_priority and is_idle
            if may_leave and len(surplus) < count and entry.event.task_id not in staying_task_ids:
                surplus.append(entry)
            else:
                staying_task_ids.add(entry.event.task_id)
        return surplus[::-1]
