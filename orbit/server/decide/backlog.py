"""What a node remembers about the waiting tasks that one kind of worker can do. No SQL, no clock.

The index has a line of waiting tasks for each capability and priority. To look at every line in every claim would cost
a worker with 200 capabilities 200 times as much as a worker with one. Two things avoid this:

- `Plan`: most handlers have few waiting tasks or none, so one page of the index has them all. Only the handlers that
  would overflow this page are looked up one by one, and those of other workers are left out. Every plan covers all
  capabilities, so an outdated one only costs time.
- `Shortlist`: one search finds the tasks for several claims. A task that arrives later comes after all of these, unless
  it has a higher priority, or its group has no task in the list. The list is only a hint, because a claim checks each
  task again when it locks it. Other nodes take the same tasks, so its length follows the demand of all nodes.

A worker can divide its capabilities into groups, such as Celery's queues, which then take `Turns`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from orbit.server.decide.dispatch import rank_of

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.protocol.worker.frames import Capability

SHORTLIST_MAX: Final = 256
"""The most tasks that a search reads for later claims."""

Kind: TypeAlias = tuple[str, str, str]
"""A capability as a tuple, which is much faster to hash and to compare."""
Line: TypeAlias = tuple[Kind, int]
"""The waiting tasks without a key that have one capability and priority."""


class Candidate(NamedTuple):
    """A waiting task that is due. `rank` is its priority with what it has gained by waiting."""

    rank: int
    available_at: datetime
    task_id: str
    key: str | None = None
    priority: int = 0
    group: int = 0


def in_order(tasks: Iterable[Candidate]) -> list[Candidate]:
    """Sort tasks in the order of dispatch within a group."""
    return sorted(tasks, key=lambda task: (-task.rank, task.available_at, task.task_id))


class Turns:
    """The order between groups. Each offers its first task, and the one that was served longest ago goes next.

    A group is passed over while another offers a priority above the rank of its own task. What the other task has
    gained by waiting does not count, because an old backlog would then hold up all groups again.
    """

    def __init__(self) -> None:
        self._count = 0
        self._last: dict[int, int] = {}
        """The number of each group's last turn."""

    def served(self, group: int) -> None:
        """Note that a task of this group was assigned."""
        self._count += 1
        self._last[group] = self._count

    def first(self, tasks: Iterable[Candidate], count: int) -> list[Candidate]:
        """Return the `count` tasks that come next, in order."""
        waiting: dict[int, deque[Candidate]] = {}
        for task in in_order(tasks):
            waiting.setdefault(task.group, deque()).append(task)
        # Among groups that were never served, the first task decides, because the sort is stable.
        rota = [waiting[group] for group in sorted(waiting, key=lambda group: self._last.get(group, 0))]
        chosen: list[Candidate] = []
        while rota and len(chosen) < count:
            highest = max(group[0].priority for group in rota)
            group = rota.pop(next(place for place, group in enumerate(rota) if group[0].rank >= highest))
            chosen.append(group.popleft())
            if group:
                rota.append(group)
        return chosen


@dataclass(frozen=True, slots=True)
class Plan:
    """The capabilities to look up one by one, and the first and last handler of each range for the page."""

    direct: tuple[Kind, ...]
    ranges: tuple[tuple[str, str], ...]


def plan_of(kinds: Collection[Kind], busy: Collection[str], foreign: Collection[str]) -> Plan:
    """Return a plan whose ranges leave out the `busy` and `foreign` handlers."""
    left_out = {*busy, *foreign}
    # Names are ASCII, and their column has a binary collation, so the index has this order too.
    names = sorted(left_out.union(kind[0] for kind in kinds))
    runs = [list(run) for is_left_out, run in groupby(names, left_out.__contains__) if not is_left_out]
    return Plan(tuple(kind for kind in kinds if kind[0] in left_out), tuple((run[0], run[-1]) for run in runs))


@dataclass(slots=True)
class KeyWalk:
    """Where a session's next search for tasks with keys begins: after these turns, by capability.

    `laps` has the capabilities whose walk has begun at the start since a task was last found, and whether it has
    reached the end. `many_keys` has those whose last full page did not end in a long line for one key.
    """

    after: dict[Kind, str] = field(default_factory=dict)
    laps: dict[Kind, bool] = field(default_factory=dict)
    many_keys: set[Kind] = field(default_factory=set)

    def conclude(self, kinds: Iterable[Kind], *, found: bool, whole: bool) -> bool:
        """End a search. Return whether it has read all keys, alone or with earlier searches that found nothing."""
        if not found and all(self.laps.get(kind) for kind in kinds):
            whole = True
            self.after.clear()
        if found or whole:
            self.laps.clear()
        return whole


class Shortlist:
    """The first tasks that the last search has found, until a claim has locked them or passed over them."""

    def __init__(self) -> None:
        self.searched_at = 0.0
        self._tasks: dict[str, Candidate] = {}
        self._awaited_keys: Collection[str] = ()
        self._used = 0
        self._size = 0
        self._accepted_at: dict[tuple[int, int], float] = {}
        """When the last new task was accepted, by group and priority."""

    @property
    def next_size(self) -> int:
        """How many tasks the next search should find. It follows the demand, so that slow workers cause small reads.

        It shrinks slowly, because a list that only served one claim does not show what other nodes took afterwards.
        """
        return min(max(2 * self._used, self._size * 7 // 8), SHORTLIST_MAX)

    def replace(self, tasks: Iterable[Candidate], searched_at: float, awaited_keys: Collection[str] = ()) -> None:
        """Keep the tasks, in order, of a search that began at this time, and the keys that kept others off the list."""
        self.searched_at = searched_at
        self._tasks = {task.task_id: task for task in tasks}
        self._awaited_keys = awaited_keys
        self._size, self._used = self.next_size, 0

    def tasks(self, *, searched_after: float) -> list[Candidate]:
        """Return the tasks that still come first, or none if the search is too old."""
        if self.searched_at <= searched_after:
            return []
        unseen = [new for new, at in self._accepted_at.items() if at >= self.searched_at]
        highest = max((priority for _, priority in unseen), default=0)
        tasks = [task for task in self._tasks.values() if task.rank >= highest]
        return tasks if {group for group, _ in unseen} <= {task.group for task in tasks} else []

    def accepted(self, group: int, priority: int, now: float) -> None:
        """Let a new task overtake where it may, also the tasks of a search that is still running."""
        self._accepted_at[group, priority] = now

    def released(self, key: str) -> None:
        """Make the next claim search, if a task that comes before the end of the list has waited for this key."""
        if key in self._awaited_keys:
            self.clear()

    def remove(self, task_ids: Iterable[str]) -> None:
        """Forget tasks that a claim takes, on this node or on another."""
        for task_id in task_ids:
            if self._tasks.pop(task_id, None) is not None:
                self._used += 1

    def clear(self) -> None:
        """Make the next claim search."""
        self._tasks.clear()


class Backlog:
    """Shared by the sessions of one node that have the same queue, capabilities, groups and paused kinds.

    A search only asks for `capabilities`, which leaves out the `paused` ones. Times are the caller's.
    """

    def __init__(
        self, capabilities: Iterable[Capability], groups: Sequence[int] = (), paused: frozenset[Kind] = frozenset()
    ) -> None:
        declared = {
            (capability.handler, capability.handler_version, capability.payload_version): capability
            for capability in capabilities
        }
        self.paused = paused.intersection(declared)
        self.capabilities = {kind: capability for kind, capability in declared.items() if kind not in paused}
        self.groups = dict(zip(declared, groups or [0] * len(declared), strict=True))
        self.turns = Turns()
        self.shortlist = Shortlist()
        self.plan = plan_of(self.capabilities, (), ())
        self._foreign: set[str] = set()

    def candidate(
        self, line: Line, available_at: datetime, task_id: str, now: datetime, key: str | None = None
    ) -> Candidate:
        """Return a task with its rank and its group."""
        kind, priority = line
        return Candidate(rank_of(priority, available_at, now), available_at, task_id, key, priority, self.groups[kind])

    def overflowed(self, page: Iterable[Kind]) -> None:
        """Leave out the handlers of other workers that a full page had. The next `replan` applies this."""
        self._foreign.update(kind[0] for kind in page if kind not in self.capabilities)

    def replan(self, busy: Iterable[Kind]) -> None:
        """Look up these capabilities one by one from now on."""
        self.plan = plan_of(self.capabilities, {kind[0] for kind in busy}, self._foreign)
