"""Remembers for each type of task what its calls have done, so that the next one gets the right company. No I/O."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.runtime.logs import get_logger
from receiver.core.inbox.habit import Habit

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit.protocol.events.event import Event

Case: TypeAlias = tuple[str | None, str]
"""A type of task and a state. Each state has its own habit, because it often has its own code."""

_MAX_CASES: Final = 10_000
"""Anybody who submits a task chooses its type. One that is forgotten only runs alone once more."""
_MAX_TABLES: Final = 1000
_ADVICE: Final = (
    "nothing, unless you need more speed. Calls that begin with transaction.lock(name) run side by side, and only wait"
    " for those with the same name"
)

_log: Final = get_logger(__name__)


def case_of(event: Event) -> Case:
    return event.handler, event.state


@dataclass(slots=True)
class _Record:
    habit: Habit = Habit.SHARES
    has_succeeded: bool = False
    """Until then, no call has shown that it reads nothing up to its end."""
    probed_tables: set[str] = field(default_factory=set)


class Habits:
    """The habits of one handler in this process. One only ever gets stricter: code that has read once may again."""

    def __init__(self) -> None:
        self._records: defaultdict[Case, _Record] = defaultdict(_Record)
        self._explained: set[str | None] = set()

    def of(self, case: Case) -> Habit:
        record = self._records.get(case)
        if record is None or (record.habit < Habit.ALONE and not record.has_succeeded):
            return Habit.UNKNOWN
        return record.habit

    def note_need(self, cases: Collection[Case], habit: Habit) -> None:
        for record in self._records_of(cases):
            record.habit = max(record.habit, habit)

    def note_success(self, cases: Collection[Case]) -> None:
        for record in self._records_of(cases):
            record.has_succeeded = True

    def has_probed(self, cases: Collection[Case], tables: Collection[str]) -> bool:
        """Whether it is known for these cases that a rollback undoes their writes to these tables."""
        return all(record.probed_tables.issuperset(tables) for record in self._records_of(cases))

    def note_probe(self, cases: Collection[Case], tables: Collection[str]) -> None:
        for record in self._records_of(cases):
            if len(record.probed_tables) > _MAX_TABLES:
                record.probed_tables.clear()
            record.probed_tables.update(tables)

    def explain(self, cases: Collection[Case], reason: str, find_line: Callable[[], str]) -> None:
        """Log why these types run alone, once for each."""
        for name, _ in cases:
            if name not in self._explained:
                self._explained.add(name)
                _log.info("calls run alone", task_type=name, reason=f"{reason} at {find_line()}", todo=_ADVICE)

    def _records_of(self, cases: Collection[Case]) -> list[_Record]:
        if len(self._records) > _MAX_CASES:
            self._records.clear()
            self._explained.clear()
        return [self._records[case] for case in cases]
