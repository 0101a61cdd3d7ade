"""What a node remembers about the waiting tasks that one kind of worker can do. No SQL, no clock.

The index has a line of waiting tasks for each capability and priority. To look at every line in every claim would cost
a worker with 200 capabilities 200 times as much as a worker with one. Two things avoid this:

- `Plan`: most handlers have few waiting tasks or none, so one page of the index has them all. Only the handlers that
  would overflow this page are looked up one by one, and those of other workers are left out. Every plan covers all
  capabilities, so an outdated one only costs time.
- `Overview`: if many handlers have waiting tasks, the node remembers where each line began, and a claim reads only the
  lines that come first. A line's beginning only moves on when tasks are taken, by whichever node. A new task comes
  after the overview's `horizon`, unless it has a higher priority; see `Backlog.submitted` for those.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise, takewhile
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from orbit.server.decide.dispatch import rank_of

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.protocol.worker.frames import Capability

FEW: Final = 2
"""For so many capabilities, it is cheapest to look at all their lines in every claim."""

Kind: TypeAlias = tuple[str, str, str]
"""A capability as a tuple, which is much faster to hash and to compare."""
Line: TypeAlias = tuple[Kind, int]
"""The waiting tasks without a key that have one capability and priority."""
Place: TypeAlias = "tuple[datetime, str]"
"""The place of a task in its line: when it is available, and its id."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The capabilities to look up one by one, and the first and last handler of each range for the page."""

    direct: tuple[Kind, ...]
    ranges: tuple[tuple[str, str], ...]


def plan_of(kinds: Collection[Kind], busy: Collection[str], foreign: Collection[str]) -> Plan:
    """Return a plan whose ranges leave out the `busy` and `foreign` handlers."""
    if len(kinds) <= FEW:
        return Plan(tuple(kinds), ())
    left_out = {*busy, *foreign}
    # Names are ASCII, and their column has a binary collation, so the index has this order too.
    names = sorted(left_out.union(kind[0] for kind in kinds))
    runs = [list(run) for is_left_out, run in groupby(names, left_out.__contains__) if not is_left_out]
    return Plan(tuple(kind for kind in kinds if kind[0] in left_out), tuple((run[0], run[-1]) for run in runs))


class Overview:
    """For each line, a place before which it had no task. `now` is the latest time that the database has told.

    `horizon` is a priority and the time of the overview. Tasks that became available later, and have at most this
    priority, may be in lines that the overview does not have.
    """

    def __init__(self, now: datetime) -> None:
        self.now = now
        self.horizon: tuple[int, datetime] | None = None
        self.lines_used = 0
        """From how many lines the last search had its tasks."""
        self.heads: dict[int, dict[Kind, tuple[Place, Kind]]] = {}
        self.following: dict[str, tuple[Line, Place]] = {}
        """For the tasks that the last search has read, their line and the earliest place of the next one in it."""

    def taken(self, task_ids: Iterable[str]) -> None:
        """Move lines past these assigned tasks, which are in order. Without this, the next search would have to."""
        for task_id in task_ids:
            if task_id in self.following:
                (kind, priority), following = self.following[task_id]
                head = self.heads[priority].get(kind)
                if head is not None and head[0][1] == task_id:
                    self.begins((kind, priority), following)

    def begins(self, line: Line, place: Place | None) -> None:
        """Remember where a line begins, or that it is empty."""
        kind, priority = line
        heads = self.heads.setdefault(priority, {})
        if place is None:
            heads.pop(kind, None)
        else:
            heads[kind] = place, kind


class Entry(NamedTuple):
    """A task, or else the earliest place of those that were not read from a line. Entries sort in dispatch order."""

    negative_rank: int
    available_at: datetime
    task_id: str
    is_task: bool
    line: Line


class Merge:
    """One search for the first `wanted` tasks: read what `unread` returns and pass it to `add`, until that is nothing.

    Then `tasks` has the result. It only has tasks that this search has read.
    """

    def __init__(self, overview: Overview, wanted: int) -> None:
        self.tasks: list[Entry] = []
        self._overview = overview
        self._wanted = wanted
        # Each line gives at least one task, but if tasks come in bursts of one kind, few lines give all.
        self._width = min(wanted, 2 * overview.lines_used) or wanted
        self._read: dict[Line, tuple[Sequence[Place], bool]] = {}

    def add(self, now: datetime, lines: Mapping[Line, Sequence[Place]], depth: int) -> None:
        """Take the first `depth` tasks of some lines, each in order."""
        self._overview.now = max(self._overview.now, now)
        for line, places in lines.items():
            self._read[line] = places, len(places) == depth
            self._overview.begins(line, places[0] if places else None)

    def unread(self) -> tuple[list[Line], int]:
        """Return the lines to read next, and how many tasks of each."""
        entries = sorted(self._entries())
        if self._overview.horizon is not None:
            priority, since = self._overview.horizon
            horizon = -rank_of(priority, since, self._overview.now), since
            entries = list(takewhile(lambda one: one[:2] <= horizon, entries))
        self.tasks = list(takewhile(lambda one: one.is_task, entries[: self._wanted]))
        if len(self.tasks) == min(self._wanted, len(entries)):
            self._overview.lines_used = len({one.line for one in self.tasks})
            self._overview.following = {
                place[1]: (line, following)
                for line, (places, _) in self._read.items()
                if places
                for place, following in pairwise([*places, _after(places[-1])])
            }
            return [], 0
        again = [one.line for one in entries[: self._wanted] if not one.is_task and one.line in self._read]
        if again and entries[len(self.tasks)].line in self._read:
            return again, self._wanted
        lines = [one.line for one in entries if one.line not in self._read][: self._width]
        self._width *= 2  # other claims have moved more lines than expected
        return lines, first_depth(self._wanted)

    def _entries(self) -> Iterable[Entry]:
        now = self._overview.now
        found: list[tuple[Line, Place, bool]] = []
        for line, (places, has_more) in self._read.items():
            found += [(line, place, True) for place in places]
            if has_more:
                found.append((line, _after(places[-1]), False))
        for priority, heads in self._overview.heads.items():
            first = sorted(heads.values())[: self._width + len(self._read)]
            found += [((kind, priority), place, False) for place, kind in first if (kind, priority) not in self._read]
        return (
            Entry(-rank_of(line[1], available_at, now), available_at, task_id, is_task, line)
            for line, (available_at, task_id), is_task in found
            if available_at <= now
        )


def _after(place: Place) -> Place:
    """Return a place between this task and any later one."""
    return place[0], place[1] + "+"


def first_depth(wanted: int) -> int:
    """Return how many tasks to read from a line at first. If many lines take turns, each gives only one or two."""
    return min(wanted, 3)


class Backlog:
    """Shared by the sessions of one node that have the same queue and capabilities. Times are the caller's."""

    def __init__(self, capabilities: Iterable[Capability]) -> None:
        self.capabilities = {(one.handler, one.handler_version, one.payload_version): one for one in capabilities}
        self.overview: Overview | None = None
        self.overview_until = 0.0
        self.plan = plan_of(self.capabilities, (), ())
        self.planned_at = 0.0
        self._foreign: set[str] = set()

    def overflowed(self, page: Iterable[Kind]) -> None:
        """Leave out the handlers of other workers that a full page had. The next `replan` applies this."""
        self._foreign.update(kind[0] for kind in page if kind not in self.capabilities)

    def replan(self, busy: Iterable[Kind], now: float) -> None:
        """Look up these capabilities one by one from now on."""
        self.plan, self.planned_at = plan_of(self.capabilities, {kind[0] for kind in busy}, self._foreign), now

    def submitted(self, kind: Kind, priority: int, available_at: datetime, *, keyed: bool) -> None:
        """Let a task that this node has accepted overtake at once. Any other does so with the next overview."""
        overview = self.overview
        if overview is None or overview.horizon is None or priority <= overview.horizon[0]:
            return
        if kind not in self.capabilities:
            return
        if keyed:
            self.overview = None
            return
        place = available_at, ""
        known = overview.heads.get(priority, {}).get(kind)
        overview.begins((kind, priority), place if known is None else min(place, known[0]))
