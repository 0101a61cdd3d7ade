"""Summarise all tasks for the dashboard's overview page and `receiver status`.

Orbit counts the tasks that it has, and the survey counts the results that have failed. Tasks in the outbox, and those
whose result is on its way or was given up, are read and counted here.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace
from enum import StrEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.celery import ANNOUNCEMENTS, is_hashed
from orbit.protocol.http.causes import TaskCauses
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.search import COUNTED, FOUND_MAX, TaskFigures
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json.values import parse_time
from orbit.sdk.dashboard import get_task_figures
from receiver.app.queues import UNKNOWN_QUEUE
from receiver.celery.beat.status import BeatStore
from receiver.flows.problems import HELD
from receiver.tracking.failed_results import CauseDetails, read_cause_details
from receiver.tracking.lists import UNFINISHED_STATES, TaskFilter, read_page, read_unfinished_outside_orbit
from receiver.tracking.queues import TaskKind
from receiver.tracking.reader import QUERY_TIMEOUT_S, SHARED_HANDLERS
from receiver.tracking.state import Action, DisplayState, Location, shown_cause

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from datetime import datetime

    from orbit.page.problem import Problem
    from receiver.core.observe.backlog import Backlog
    from receiver.tracking.lists import TaskPage
    from receiver.tracking.queues import QueueDirectory
    from receiver.tracking.reader import Task, TaskReader

MAX_UNFINISHED_READ: Final = 200
"""Tasks that Orbit cannot count are read one by one. This is the limit for each source of unfinished tasks."""
MAX_FAILED_READ: Final = 25
"""The limit for each of the filters below. It is lower, because a failed or held task costs more to read. The tasks
beyond it appear once the newer ones are fixed.
"""

_PERMANENT_FAILURES: Final = TaskFilter(state=DisplayState.FAILED, place=Location.RESULT, is_urgent=False)
"""Tasks whose result was given up, such as an `exactly_once` task that has failed for the last time."""
_ATTENTION_FILTERS: Final = (TaskFilter(state=DisplayState.FAILED, place=Location.OUTBOX), TaskFilter(cause=HELD))
"""What Orbit's counts lack: tasks that have failed in the outbox, and held tasks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CauseGroup:
    """The tasks with one name, state and cause. With `is_capped`, there can be more. An unknown `name` is empty.

    Results that cannot be stored are only grouped by their cause. They have `examples` of names instead.
    """

    state: DisplayState
    name: str
    cause: str
    count: int
    newest_at: datetime | None
    actions: tuple[Action, ...]
    place: Location
    is_urgent: bool
    is_capped: bool
    handler: str = ""
    """Orbit's name for these tasks, which selects them if `name` is unknown."""
    examples: tuple[str, ...] = ()
    being_retried: int = 0
    is_only_result: bool = False
    """Whether the tasks have ended, and only their results have failed. That is not so with `exactly_once`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueCounts:
    """The unfinished tasks of a queue, apart from those that wait for other tasks.

    `capped` has the states in which there can be more tasks than were counted.
    """

    name: str
    waiting: int = 0
    scheduled: int = 0
    running: int = 0
    waiting_since: datetime | None = None
    capped: frozenset[DisplayState] = frozenset()


class TasksOverview(NamedTuple):
    """The groups of failed and stuck tasks, the most urgent first, and the counts of the queues.

    `unserved` names the queues whose tasks wait without a worker, and `paused` the paused ones. `figures` are Orbit's
    own counts, with the data for the charts.
    """

    groups: list[CauseGroup]
    queues: list[QueueCounts]
    unserved: list[str]
    figures: TaskFigures
    failing_schedules: list[str]
    paused: list[str]
    missing_keys: Sequence[str] = ()
    """The ids of the encryption keys that unfinished tasks need, and their workers lack."""
    has_counts: bool = True
    """False if the credential may not count tasks. Then `queues` is empty, and `figures` has at most the causes."""
    cause_details: Mapping[str, CauseDetails] = MappingProxyType({})

    def with_failed_results(self, backlog: Backlog | None) -> TasksOverview:
        """Add a group for each cause that the survey has counted, so that a report has only one count. No I/O."""
        if backlog is None:
            return self
        results = [_group_of_cause(cause, backlog, self.cause_details) for cause in backlog.failed.by_cause]
        return self._replace(groups=sorted([*self.groups, *results], key=_most_urgent_first))

    @property
    def failed_results(self) -> list[CauseGroup]:
        """The groups of the results that cannot be stored, with those of `exactly_once` tasks."""
        return [group for group in self.groups if group.place is Location.RESULT and group.is_urgent]


class VerdictLevel(StrEnum):
    """How things stand. Only PROBLEM makes `status` exit with 1."""

    GOOD = "good"
    ATTENTION = "attention"
    PROBLEM = "problem"


class Verdict(NamedTuple):
    """The overall state in one sentence. `problems` are the warnings, and the problems that no group of tasks shows."""

    level: VerdictLevel
    sentence: str
    problems: list[Problem]


async def read_summary(reader: TaskReader) -> TasksOverview:
    """Read the summary, without the groups of `with_failed_results`. Raises what `TaskReader` raises."""
    figures, has_counts = await _read_figures(reader)
    failure_pages = [await read_page(reader, task_filter, MAX_FAILED_READ) for task_filter in _ATTENTION_FILTERS]
    # Permanent failures lie among any number of results that operators have discarded. With `within_s=0`, only the
    # newest batch is read, instead of searching on until the page is full.
    failure_pages.append(await read_page(reader, _PERMANENT_FAILURES, MAX_FAILED_READ, within_s=0))
    unfinished = await read_unfinished_outside_orbit(reader, MAX_UNFINISHED_READ) if has_counts else []
    groups = [await _with_real_name(reader, group) for group in groups_from_causes(figures.causes)]
    groups += [group for page in failure_pages for group in groups_from_page(page)]
    groups.sort(key=_most_urgent_first)
    queues = count_by_queue(reader.queues, figures, unfinished) if has_counts else []
    is_all_paused = reader.queues.is_all_paused
    # A result that was taken back needs a receiver, and no worker of its task's queue.
    for_workers = [
        page._replace(tasks=[task for task in page.tasks if not _is_taken_back(task)]) for page in unfinished
    ]
    unserved = [
        queue.name
        for queue in count_by_queue(reader.queues, figures, for_workers)
        if queue.waiting
        and reader.queues.is_unserved(queue.name)
        and not (is_all_paused or queue.name in reader.queues.paused)
    ]
    # `queues` does not count announcements, so check separately whether those wait without a worker.
    if not (is_all_paused or unserved):
        unserved = find_unserved_internal_queues(reader.queues, figures)
    paused = ["every queue"] if is_all_paused else sorted(reader.queues.paused)
    return TasksOverview(
        groups=groups,
        queues=queues,
        unserved=unserved,
        figures=figures,
        failing_schedules=[*await _read_failing_schedules(reader), *await _read_failing_beat_entries(reader)],
        paused=paused,
        missing_keys=find_missing_keys(reader.queues, figures),
        has_counts=has_counts,
        cause_details=await read_cause_details(reader),
    )


def _is_taken_back(task: Task) -> bool:
    return task.is_only_result and task.facts.is_given_up


def _most_urgent_first(group: CauseGroup) -> tuple[bool, bool, int, str, str]:
    return not group.is_urgent, group.cause != HELD, -group.count, group.name, group.cause


async def _read_figures(reader: TaskReader) -> tuple[TaskFigures, bool]:
    """Return as much of Orbit's figures as the credential may read, and whether that is all."""
    causes = TaskCauses(causes=[], incomplete=[])
    if reader.can_read_tasks:
        if figures := await reader.if_permitted(Permission.WORKERS_CONSUME, get_task_figures(reader.client)):
            return figures, True
        causes = await reader.client.list_task_causes()
    return TaskFigures(kinds=[], hour=[], day=[], causes=causes), False


async def _read_failing_beat_entries(reader: TaskReader) -> list[str]:
    """Return the names of the entries in the schedule of Celery's beat that have an error."""
    beat = BeatStore(reader.lanes, reader.settings.scope, budget_s=QUERY_TIMEOUT_S)
    return [entry.name for entry in await beat.entries(await beat.lease()) if entry.error]


async def _read_failing_schedules(reader: TaskReader) -> list[str]:
    """Return the names of Orbit's schedules that fail. An application without any needs no permission for them."""
    names, after = [], None
    while page := await reader.if_permitted(
        Permission.SCHEDULES_MANAGE, reader.client.list_schedules(after=after, limit=FOUND_MAX)
    ):
        names += [schedule.name for schedule in page.schedules if schedule.last_error]
        if not (after := page.next or None):
            break
    return names


async def _with_real_name(reader: TaskReader, group: CauseGroup) -> CauseGroup:
    """Return the group with the name that its tasks have in the application.

    If a name has characters that Orbit does not allow, Orbit's counts only have a hashed form. The real name is in each
    task's message, so one task of the group is read.
    """
    if not is_hashed(group.name):
        return group
    page = await read_page(reader, TaskFilter(state=group.state, name=group.name), 1)
    return replace(group, name=page.tasks[0].name) if page.tasks else group


def find_unserved_internal_queues(queues: QueueDirectory, figures: TaskFigures) -> list[str]:
    """Return the queues in which announcements wait without a worker. No I/O.

    The counts of the queues leave those tasks out.
    """
    names = {
        queues.name_of(TaskKind(kind.handler, kind.handler_version, kind.payload_version))
        for kind in figures.kinds
        if kind.due and kind.handler in ANNOUNCEMENTS
    }
    # Any worker takes an internal task without a queue, such as the task that sends a chord's callback.
    return sorted(
        name
        for name in names - queues.paused
        if (not queues.workers if name == UNKNOWN_QUEUE else queues.is_unserved(name))
    )


def find_missing_keys(queues: QueueDirectory, figures: TaskFigures) -> list[str]:
    """Return the ids of the encryption keys that waiting tasks need, but their workers lack. No I/O.

    A delayed task counts too, so that a key that was removed too early is noticed before the task is due.
    """
    kinds = (
        TaskKind(counts.handler, counts.handler_version, counts.payload_version)
        for counts in figures.kinds
        if counts.due or counts.delayed
    )
    return sorted({key_id for kind in kinds if (key_id := queues.missing_key(kind))})


def groups_from_causes(causes: TaskCauses) -> list[CauseGroup]:
    """Return the groups that Orbit has counted. No I/O.

    Orbit counts by the task's name where it can. A group that it reports under one of SHARED_HANDLERS or ANNOUNCEMENTS
    can have tasks of many names, so it gets an empty name.
    """
    groups = []
    for counted in causes.causes:
        if not counted.open:  # all of them have been retried
            continue
        is_review = counted.state is TaskState.NEEDS_REVIEW
        group = CauseGroup(
            state=DisplayState.NEEDS_REVIEW if is_review else DisplayState.FAILED,
            name="" if counted.handler in {*SHARED_HANDLERS, *ANNOUNCEMENTS} else counted.handler,
            handler=counted.handler,
            cause=counted.cause,
            count=counted.open,
            newest_at=parse_time(counted.newest_at, "newest_at"),
            actions=(Action.RETRY, Action.RESOLVE) if is_review else (Action.RETRY,),
            place=Location.ORBIT,
            is_urgent=is_review,
            is_capped=counted.state in causes.incomplete,
        )
        groups.append(group)
    return groups


def _group_of_cause(cause: str | None, backlog: Backlog, details: Mapping[str, CauseDetails]) -> CauseGroup:
    failed, (last_failed_at, examples) = backlog.failed, details.get(shown_cause(cause), CauseDetails())
    return CauseGroup(
        state=DisplayState.FAILED,
        name="",
        cause=shown_cause(cause),
        count=failed.by_cause[cause],
        newest_at=last_failed_at,
        actions=(Action.RETRY, Action.CANCEL),
        place=Location.RESULT,
        is_urgent=True,
        is_capped=failed.uncounted is not None,
        examples=tuple(sorted({task.name for task in examples if task.name})),
        being_retried=min(failed.due[cause], failed.by_cause[cause]) if backlog.is_sending else 0,
        is_only_result=not any(task.facts.is_body for task in examples),
    )


def groups_from_page(page: TaskPage) -> list[CauseGroup]:
    """Group the tasks of a page by name, cause and urgency. No I/O."""
    groups: dict[tuple[str, str, bool], CauseGroup] = {}
    for task in page.tasks:
        status = task.status
        empty_group = CauseGroup(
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
        group = groups.get(key := (task.name, status.cause, status.is_urgent), empty_group)
        groups[key] = replace(group, count=group.count + 1, newest_at=max(group.newest_at or status.at, status.at))
    return list(groups.values())


def count_by_queue(queues: QueueDirectory, figures: TaskFigures, pages: Iterable[TaskPage]) -> list[QueueCounts]:
    """Add up Orbit's counts and the tasks in `pages`. No I/O.

    Orbit does not count those tasks, because they are still in the outbox, or have ended in Orbit while their result is
    not stored. A page's `next` says that its source has more tasks than were read.
    """
    counts: Counter[tuple[str, DisplayState]] = Counter()
    capped: set[tuple[str, DisplayState]] = set()
    due_times: dict[str, list[datetime]] = {}
    for kind in figures.kinds:
        if kind.handler in ANNOUNCEMENTS:
            continue
        name = queues.name_of(TaskKind(kind.handler, kind.handler_version, kind.payload_version))
        for state, count in zip(UNFINISHED_STATES, (kind.due, kind.delayed, kind.running), strict=True):
            counts[name, state] += count
            if count >= COUNTED:  # Orbit stops counting there
                capped.add((name, state))
        if kind.due_since:
            due_times.setdefault(name, []).append(parse_time(kind.due_since, "due_since"))
    has_more = False
    for page in pages:
        has_more |= bool(page.next)
        for task in page.tasks:
            counts[task.queue, task.status.state] += 1
            if page.next:
                capped.add((task.queue, task.status.state))
            if task.status.state is DisplayState.WAITING:
                due_times.setdefault(task.queue, []).append(task.status.at)
    return [
        QueueCounts(
            name=name,
            waiting=counts[name, DisplayState.WAITING],
            scheduled=counts[name, DisplayState.SCHEDULED],
            running=counts[name, DisplayState.RUNNING],
            waiting_since=min(due_times.get(name, ()), default=None),
            # What was not read can be in any queue.
            capped=frozenset(state for queue_name, state in capped if queue_name == name)
            | ({DisplayState.WAITING} if has_more else set()),
        )
        # The known queues, and any other that has tasks. The unary plus drops a Counter's zero counts.
        for name in sorted({*queues.names, *(name for name, _ in +counts)})
    ]


def decide_verdict(
    problems: Sequence[Problem], summary: TasksOverview | None, warnings: Sequence[Problem] = ()
) -> Verdict:
    """Say in one sentence how things stand. Without a summary, nothing is known of the tasks. No I/O.

    Only `problems` make the level PROBLEM. Whatever else the sentence mentions, such as `warnings`, makes it ATTENTION.
    """
    groups = summary.groups if summary else []
    urgent = [group for group in groups if group.is_urgent]
    # Avoid saying the same thing twice. If a problem is only about certain tasks, `problem.tasks` says which: "held",
    # or their place, "outbox" or "result". It is left out if an urgent group already shows such tasks.
    listed_sorts = {HELD if group.cause == HELD else group.place.value for group in urgent}
    other_problems = [problem for problem in problems if problem.tasks not in listed_sorts]
    parts = []
    if other_problems:
        parts.append(
            "there is 1 problem" if len(other_problems) == 1 else f"there are {len(other_problems):,} problems"
        )
    retried = [group for group in urgent if group.being_retried == group.count]
    urgent = [group for group in urgent if group not in retried]
    if results := [group for group in urgent if group.is_only_result]:
        parts.append(f"{_count(results, 'result', 'results')} cannot be stored")
    if tasks := [group for group in urgent if not group.is_only_result]:
        parts.append(f"{_count(tasks, 'task needs', 'tasks need')} a person")
    if results := [group for group in retried if group.is_only_result]:
        parts.append(f"{_count(results, 'failed result is', 'failed results are')} being retried")
    if tasks := [group for group in retried if not group.is_only_result]:
        parts.append(f"{_count(tasks, 'failed task is', 'failed tasks are')} being retried")
    if summary and summary.unserved:
        names = ["some waiting tasks" if name == UNKNOWN_QUEUE else f"the queue {name}" for name in summary.unserved]
        parts.append(f"no worker serves {' or '.join(names)}")
    if summary and summary.missing_keys:
        parts.append(f"encrypted tasks wait for a worker with the key {' or '.join(summary.missing_keys)}")
    if summary and summary.paused:  # somebody may have forgotten to resume
        parts.append(f"a person has paused {' and '.join(summary.paused)}")
    if summary and (count := len(summary.failing_schedules)):
        parts.append("a schedule fails" if count == 1 else f"{count:,} schedules fail")
    if warnings:
        parts.append("there is 1 warning" if len(warnings) == 1 else f"there are {len(warnings):,} warnings")
    if not parts and (failed := [group for group in groups if group.state is DisplayState.FAILED]):
        parts.append(f"the system works, but {_count(failed, 'task has', 'tasks have')} failed")
    # A chord can fail without a failed task, as by a revocation or by `mark_as_failure`.
    if not parts and (callbacks := [group for group in groups if group.cause == HELD]):
        parts.append(
            f"the system works, but {_count(callbacks, 'task waits', 'tasks wait')} for a chord that has failed"
        )
    level_without_problems = VerdictLevel.ATTENTION if parts else VerdictLevel.GOOD
    level = VerdictLevel.PROBLEM if problems else level_without_problems
    reservation = "" if summary and summary.has_counts else ", as far as it was checked"
    sentence = ", and ".join(parts) or f"everything works{reservation}"
    return Verdict(level, sentence[0].upper() + sentence[1:], [*other_problems, *warnings])


def _count(groups: Sequence[CauseGroup], singular: str, plural: str) -> str:
    count = sum(group.count for group in groups)
    qualifier = "at least " if any(group.is_capped for group in groups) else ""
    return f"{qualifier}{count:,} {singular if count == 1 else plural}"
