"""What needs a person, how the queues stand, and one verdict on all of it, for the first page and `status`."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.celery import ANNOUNCEMENTS, is_hashed
from orbit.protocol.http.search import COUNTED, FOUND_MAX
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json.values import parse_time
from orbit.sdk import ErrorCode, HTTPError
from orbit.sdk.dashboard import get_task_figures
from receiver.observe.beat import BeatRows
from receiver.observe.flows import HELD
from receiver.observe.tasks.lists import UNFINISHED, Filter, page_of, unfinished_outside
from receiver.observe.tasks.queues import Kind
from receiver.observe.tasks.reader import ANSWER_S, SHARED_HANDLERS
from receiver.observe.tasks.state import Action, Place, State
from receiver.observe.waiting import UNKNOWN

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from datetime import datetime

    from orbit.page.problem import Problem
    from orbit.protocol.http.causes import TaskCauses
    from orbit.protocol.http.search import TaskFigures
    from receiver.observe.tasks.lists import Page
    from receiver.observe.tasks.queues import Queues
    from receiver.observe.tasks.reader import Reader

READ_MOST: Final = 200
NEEDY_MOST: Final = 25
"""Tasks that Orbit cannot count are read one by one: so many of each sort that has not ended, or that has a cause.
The latter cost more, and the older ones move up as they are repaired."""

_FAILED_FOR_GOOD: Final = Filter(state=State.FAILED, place=Place.RESULT, is_urgent=False)
_NEEDY: Final = (
    Filter(state=State.FAILED, place=Place.RESULT, is_urgent=True),
    Filter(state=State.FAILED, place=Place.OUTBOX),
    Filter(cause=HELD),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Group:
    """The tasks with one name, state and cause. With `is_capped`, there can be more. A `name` can be empty."""

    state: State
    name: str
    cause: str
    count: int
    newest_at: datetime
    actions: tuple[Action, ...]
    place: Place
    is_urgent: bool
    is_capped: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueFigures:
    """The tasks of a queue that have not ended, apart from those that wait for others. `capped` names counts."""

    name: str
    waiting: int = 0
    scheduled: int = 0
    running: int = 0
    waiting_since: datetime | None = None
    capped: frozenset[State] = frozenset()


class Summary(NamedTuple):
    """The groups, the most urgent first, and the queues. `unserved` are those whose tasks wait without a worker."""

    groups: list[Group]
    queues: list[QueueFigures]
    unserved: list[str]
    figures: TaskFigures
    failing_schedules: list[str]
    paused: list[str]
    missing_keys: Sequence[str] = ()
    """The ids of the encryption keys that unfinished tasks need, and their workers lack."""


class Level(StrEnum):
    """How things stand. Only PROBLEM makes `status` exit with 1."""

    GOOD = "good"
    ATTENTION = "attention"
    PROBLEM = "problem"


class Verdict(NamedTuple):
    """One sentence about everything. `problems` are those that no group of tasks stands for, and the warnings."""

    level: Level
    sentence: str
    problems: list[Problem]


async def summary_of(reader: Reader) -> Summary:
    """Read the summary. Raises what `Reader` raises."""
    figures = await get_task_figures(reader.client)
    needy = [await page_of(reader, wanted, NEEDY_MOST) for wanted in _NEEDY]
    # These lie among any number of results that people have given up, so only the last ones are looked at.
    needy.append(await page_of(reader, _FAILED_FOR_GOOD, NEEDY_MOST, within_s=0))
    unfinished = await unfinished_outside(reader, READ_MOST)
    groups = [await _with_real_name(reader, one) for one in groups_in(figures.causes)]
    groups += [one for page in needy for one in groups_of(page)]
    groups.sort(key=lambda one: (not one.is_urgent, one.cause != HELD, -one.count, one.name, one.cause))
    queues = queue_figures(reader.queues, figures, unfinished)
    is_stopped = reader.queues.is_all_paused
    unserved = [
        one.name
        for one in queues
        if one.waiting and reader.queues.is_unserved(one.name) and not (is_stopped or one.name in reader.queues.paused)
    ]
    if not (is_stopped or unserved):
        unserved = unserved_internal_tasks(reader.queues, figures)
    paused = ["every queue"] if is_stopped else sorted(reader.queues.paused)
    return Summary(
        groups,
        queues,
        unserved,
        figures,
        [*await _failing_schedules(reader), *await _failing_beat_entries(reader)],
        paused,
        missing_keys(reader.queues, figures),
    )


async def _failing_beat_entries(reader: Reader) -> list[str]:
    beat = BeatRows(reader.lanes, reader.settings.scope, budget_s=ANSWER_S)
    return [one.name for one in await beat.entries(await beat.lease()) if one.error]


async def _failing_schedules(reader: Reader) -> list[str]:
    """An application without schedules needs no permission for them."""
    names, after = [], None
    try:
        while True:
            page = await reader.client.list_schedules(after=after, limit=FOUND_MAX)
            names += [one.name for one in page.schedules if one.last_error]
            if not (after := page.next or None):
                return names
    except HTTPError as error:
        if error.code != ErrorCode.PERMISSION_DENIED:
            raise
        return []


async def _with_real_name(reader: Reader, group: Group) -> Group:
    """Only a task has its name with the letters that Orbit does not allow."""
    if not is_hashed(group.name):
        return group
    page = await page_of(reader, Filter(state=group.state, name=group.name), 1, within_s=0)
    return replace(group, name=page.tasks[0].name) if page.tasks else group


def unserved_internal_tasks(queues: Queues, figures: TaskFigures) -> list[str]:
    """Return the queues whose announcements wait for a worker. The figures of the queues leave those out. No I/O."""
    names = {
        queues.name_of(Kind(kind.handler, kind.handler_version, kind.payload_version))
        for kind in figures.kinds
        if kind.due and kind.handler in ANNOUNCEMENTS
    }
    # Any worker takes one without a queue, such as the task that sends a chord's callback.
    return sorted(
        name for name in names - queues.paused if (not queues.workers if name == UNKNOWN else queues.is_unserved(name))
    )


def missing_keys(queues: Queues, figures: TaskFigures) -> list[str]:
    """A delayed task counts too, so that a key that was removed too early is missed before it is due. No I/O."""
    kinds = (
        Kind(one.handler, one.handler_version, one.payload_version) for one in figures.kinds if one.due or one.delayed
    )
    return sorted({key_id for kind in kinds if (key_id := queues.missing_key(kind))})


def groups_in(causes: TaskCauses) -> list[Group]:
    """Return the groups that Orbit has counted. It does not know the names behind all handlers. No I/O."""
    return [
        Group(
            state=State.NEEDS_REVIEW if is_review else State.FAILED,
            name="" if one.handler in {*SHARED_HANDLERS, *ANNOUNCEMENTS} else one.handler,
            cause=one.cause,
            count=one.open,
            newest_at=parse_time(one.newest_at, "newest_at"),
            actions=(Action.RETRY, Action.RESOLVE) if is_review else (Action.RETRY,),
            place=Place.ORBIT,
            is_urgent=is_review,
            is_capped=one.state in causes.incomplete,
        )
        for one in causes.causes
        if one.open
        for is_review in [one.state is TaskState.NEEDS_REVIEW]
    ]


def groups_of(page: Page) -> list[Group]:
    """Count the tasks of a page. No I/O."""
    groups: dict[tuple[str, str, bool], Group] = {}
    for task in page.tasks:
        status = task.status
        first = Group(
            state=status.state,
            name=task.name,
            cause=status.cause,
            count=0,
            newest_at=status.at,
            actions=status.actions,
            place=status.place,
            is_urgent=status.is_urgent,
            is_capped=bool(page.next),
        )
        before = groups.get(key := (task.name, status.cause, status.is_urgent), first)
        groups[key] = replace(before, count=before.count + 1, newest_at=max(before.newest_at, status.at))
    return list(groups.values())


def queue_figures(queues: Queues, figures: TaskFigures, pages: Iterable[Page]) -> list[QueueFigures]:
    """Add up Orbit's counts, and the tasks that Orbit has not got yet or takes for ended. No I/O."""
    counts: Counter[tuple[str, State]] = Counter()
    capped: set[tuple[str, State]] = set()
    since: dict[str, list[datetime]] = {}
    for one in figures.kinds:
        if one.handler in ANNOUNCEMENTS:
            continue
        name = queues.name_of(Kind(one.handler, one.handler_version, one.payload_version))
        for state, count in zip(UNFINISHED, (one.due, one.delayed, one.running), strict=True):
            counts[name, state] += count
            capped |= {(name, state)} if count >= COUNTED else set()
        if one.due_since:
            since.setdefault(name, []).append(parse_time(one.due_since, "due_since"))
    has_more = False
    for page in pages:
        has_more |= bool(page.next)
        for task in page.tasks:
            counts[task.queue, task.status.state] += 1
            capped |= {(task.queue, task.status.state)} if page.next else set()
            if task.status.state is State.WAITING:
                since.setdefault(task.queue, []).append(task.status.at)
    return [
        QueueFigures(
            name=name,
            waiting=counts[name, State.WAITING],
            scheduled=counts[name, State.SCHEDULED],
            running=counts[name, State.RUNNING],
            waiting_since=min(since.get(name, ()), default=None),
            # What was not read can be in any queue.
            capped=frozenset(state for own, state in capped if own == name) | ({State.WAITING} if has_more else set()),
        )
        for name in sorted({*queues.names, *(name for name, _ in +counts)})
    ]


def verdict_on(problems: Sequence[Problem], summary: Summary | None, warnings: Sequence[Problem] = ()) -> Verdict:
    """Say in one sentence how things stand. Without a summary, nothing is known of the tasks. No I/O."""
    groups = summary.groups if summary else []
    urgent = [one for one in groups if one.is_urgent]
    listed = {HELD if one.cause == HELD else one.place.value for one in urgent}
    others = [one for one in problems if one.tasks not in listed]
    parts = []
    if others:
        parts.append("there is 1 problem" if len(others) == 1 else f"there are {len(others):,} problems")
    if urgent:
        parts.append(f"{_tasks(urgent, 'needs', 'need')} a person")
    if summary and summary.unserved:
        names = ["some waiting tasks" if name == UNKNOWN else f"the queue {name}" for name in summary.unserved]
        parts.append(f"no worker serves {' or '.join(names)}")
    if summary and summary.missing_keys:
        parts.append(f"encrypted tasks wait for a worker with the key {' or '.join(summary.missing_keys)}")
    if summary and summary.paused:  # somebody may have forgotten to resume
        parts.append(f"a person has paused {' and '.join(summary.paused)}")
    if summary and (count := len(summary.failing_schedules)):
        parts.append("a schedule fails" if count == 1 else f"{count:,} schedules fail")
    if warnings:
        parts.append("there is 1 warning" if len(warnings) == 1 else f"there are {len(warnings):,} warnings")
    if not parts and (failed := [one for one in groups if one.state is State.FAILED]):
        parts.append(f"the system works, but {_tasks(failed, 'has', 'have')} failed")
    # A chord can fail without a failed task, as by a revocation or by `mark_as_failure`.
    if not parts and (callbacks := [group for group in groups if group.cause == HELD]):
        parts.append(f"the system works, but {_tasks(callbacks, 'waits', 'wait')} for a chord that has failed")
    level = Level.PROBLEM if problems else Level.ATTENTION if parts else Level.GOOD
    sentence = ", and ".join(parts) or "everything works"
    return Verdict(level, sentence[0].upper() + sentence[1:], [*others, *warnings])


def _tasks(groups: Sequence[Group], one_does: str, several_do: str) -> str:
    count = sum(one.count for one in groups)
    least = "at least " if any(one.is_capped for one in groups) else ""
    return f"{least}1 task {one_does}" if count == 1 else f"{least}{count:,} tasks {several_do}"
