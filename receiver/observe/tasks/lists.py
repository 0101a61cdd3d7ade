"""Filter and paginate the user's tasks, for the dashboard and `receiver tasks`. `read_page` is the entry point.

No single query finds all tasks. A page therefore reads a batch from each *source* that the filter needs, and merges the
batches, the newest task first. In cursors, sources have these names, most of them with a number appended:

    waiting, ...  the rows of the outbox in one `RowState`
    held          the rows of the outbox that wait for a task which has not succeeded
    orbit         a search in Orbit, by Orbit's own state
    results       a search in Orbit, for tasks that have ended there while their result is not stored
    quarantined   the open entries of the quarantine, which wait for an operator
    given-up      the discarded entries of the quarantine

Without the permission tasks:read, these replace the two searches:

    deliveries    the unacknowledged deliveries in one state, which Orbit lists oldest first
    inbox         the stored results

A source only finds candidates. The filter is applied to the `Task` that `TaskReader` makes of each.

Every source has its own order and its own cursor. So a list is only roughly in the order of time, but paging through it
skips and repeats no task that stays as it is. A source can have many tasks that do not match the filter, so reading
stops once all sources together have filled the page. A page also has a time limit, and may then be short.
"""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from orbit.protocol.celery import is_hashed
from orbit.protocol.celery_names import CARRIERS, DJANGO_TASK_HANDLER, name_of
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.search import FOUND_MAX, KINDS_MAX
from orbit.protocol.http.tasks import DeliveryState, TaskState
from orbit.protocol.json.values import format_time, parse_time
from receiver.inbox.attempts import RETRYING
from receiver.observe.find import summarize_event
from receiver.observe.flow_problems import HELD
from receiver.observe.tasks.deliveries import UNACKNOWLEDGED_STATES
from receiver.observe.tasks.reader import SHARED_HANDLERS
from receiver.observe.tasks.state import NOT_SENT, DisplayState, Location, is_replaced
from receiver.records.event_sql import CREATE_TIME_INDEX
from receiver.records.outbox.states import RowState, valid_time
from receiver.records.quarantine import MAX_EVENTS, QuarantineState
from receiver.records.queries import TooLarge

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.protocol.http.search import FoundTask
    from receiver.observe.tasks.reader import Task, TaskReader
    from receiver.records.outbox.unsent import UnsentTask

SEARCH_TIMEOUT_S: Final = 1.0
_SMALL_BATCH_SIZE: Final = 10
UNFINISHED_STATES: Final = (DisplayState.WAITING, DisplayState.SCHEDULED, DisplayState.RUNNING)

Cursors: TypeAlias = Mapping[str, str]
"""Where each source continues, by its name. A missing source is exhausted, and an empty string is a source's start."""

_ORBIT_CONDITIONS: Final[Mapping[DisplayState, Mapping[str, Any]]] = {
    DisplayState.SCHEDULED: {"states": [TaskState.WAITING], "delayed": True},
    DisplayState.WAITING: {"states": [TaskState.WAITING], "delayed": False},
    DisplayState.RUNNING: {"states": [TaskState.LEASED, TaskState.RUNNING]},
    DisplayState.SUCCEEDED: {"states": [TaskState.SUCCEEDED]},
    DisplayState.FAILED: {"states": [TaskState.FAILED]},
    DisplayState.NEEDS_REVIEW: {"states": [TaskState.NEEDS_REVIEW]},
    DisplayState.CANCELLED: {"states": [TaskState.CANCELLED]},
}
"""The arguments of Orbit's search that find the tasks in each state."""
_OUTBOX_STATES: Final[Mapping[DisplayState | None, tuple[RowState, ...]]] = {
    None: (RowState.WAITING, RowState.BLOCKED, RowState.REFUSED, RowState.DISCARDED),
    DisplayState.SCHEDULED: (RowState.WAITING,),
    DisplayState.WAITING: (RowState.WAITING, RowState.BLOCKED),
    DisplayState.FAILED: (RowState.REFUSED,),
    DisplayState.CANCELLED: (RowState.DISCARDED,),
}
"""The states of the outbox rows that can hold tasks in each state. None stands for any state."""
_UNFINISHED_RESULTS: Final[Mapping[str, Any]] = {"unstored": True, "only_cause": RETRYING}
"""The search for tasks whose result is not stored yet, but has not failed. When the receiver does not store a result,
Orbit records a cause. `only_cause` allows no cause but RETRYING, by which an `exactly_once` function asks for a retry.
"""
_RESULT_CONDITIONS: Final[Mapping[DisplayState, Mapping[str, Any]]] = {
    DisplayState.SCHEDULED: _UNFINISHED_RESULTS,
    DisplayState.WAITING: _UNFINISHED_RESULTS,
    DisplayState.RUNNING: _UNFINISHED_RESULTS,
    DisplayState.FAILED: {"unstored": True},
}
"""The searches for tasks that have ended in Orbit, but have another state because their result is not stored."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskFilter:
    """The conditions of a list. None and "" match any task.

    With `flows=True`, only tasks that wait for other tasks are wanted, and with False only the rest. A `cause` is the
    text by which tasks with the same problem are grouped, such as an exception's class and line.

    `since` and `until` limit the time at which a task has last changed. With a `place`, only the tasks whose state was
    decided there are wanted.
    """

    state: DisplayState | None = None
    name: str = ""
    queue: str = ""
    cause: str = ""
    flows: bool | None = None
    since: datetime | None = None
    until: datetime | None = None
    place: Location | None = None
    is_urgent: bool | None = None

    def matches(self, task: Task) -> bool:
        """Whether a task meets all conditions."""
        at = changed_at(task)
        handler = task.facts.run.task.handler if task.facts.run else ""
        return (
            self.state in {None, task.status.state}
            and self.place in {None, task.status.place}
            and self.is_urgent in {None, task.status.is_urgent}
            and self.queue in {"", task.queue}
            and self.cause in {"", task.status.cause}
            # Orbit allows fewer characters in a name than Celery, so the filter may have the form that `name_of` gives.
            and (self.name in {"", task.name, handler} or name_of(self.name) == name_of(task.name))
            and (self.since or at) <= at <= (self.until or at)
        )


class TaskPage(NamedTuple):
    """Some tasks, and the cursors of the next page. On the last page, `next` is empty."""

    tasks: list[Task]
    next: Cursors


class _Entry(NamedTuple):
    """A task in a source, and the cursor at which the source continues after it."""

    cursor: str
    task: Task


class _Batch(NamedTuple):
    """Some tasks of one source, in that source's order. `next` is None if the source is exhausted."""

    entries: list[_Entry]
    next: str | None


_Source: TypeAlias = Callable[[str, int], Coroutine[Any, Any, _Batch]]
"""Takes a cursor and a batch size, and reads about that many tasks."""


def changed_at(task: Task) -> datetime:
    """Return when a task last changed, by which lists are sorted. A scheduled task's due time is not used for this."""
    facts = task.facts
    if facts.run is not None:
        return parse_time(facts.run.task.updated_at, "updated_at")
    return facts.unsent.entry.created_at.replace(tzinfo=facts.now.tzinfo) if facts.unsent else task.status.at


async def read_page(
    reader: TaskReader,
    task_filter: TaskFilter,
    limit: int,
    cursors: Cursors | None = None,
    within_s: float = SEARCH_TIMEOUT_S,
) -> TaskPage:
    """Return the first page, or the one at `cursors`. Raises InvalidValue, and what `TaskReader` raises."""
    sources = _choose_sources(reader, task_filter)
    if cursors is None:
        start_cursors = dict.fromkeys(sources, "")
    else:
        start_cursors = {name: cursor for name, cursor in cursors.items() if name in sources}
    # For each source, the matching tasks that were read so far, and where to go on.
    batches = {name: _Batch([], cursor) for name, cursor in start_cursors.items()}

    async def read_more(names: Iterable[str], batch_size: int) -> None:
        open_cursors = {name: cursor for name in names if (cursor := batches[name].next) is not None}
        for name, batch in (await _read_sources(sources, open_cursors, batch_size)).items():
            matching = [entry for entry in batch.entries if task_filter.matches(entry.task)]
            batches[name] = _Batch([*batches[name].entries, *matching], batch.next)

    deadline, batch_size = time.monotonic() + within_s, min(limit, FOUND_MAX)
    # Most tasks are in Orbit. So a small batch from each other source usually reaches back further than the page does.
    main_sources = [name for name in start_cursors if name.startswith("orbit")] or list(start_cursors)
    other_sources = [name for name in start_cursors if name not in main_sources]
    await read_more(main_sources, batch_size)
    await read_more(other_sources, min(batch_size, _SMALL_BATCH_SIZE))
    await read_more(_sources_needing_more(batches, limit) & set(other_sources), batch_size)
    while sum(len(batch.entries) for batch in batches.values()) < limit and time.monotonic() < deadline:
        if all(batch.next is None for batch in batches.values()):
            break
        await read_more(start_cursors, FOUND_MAX)
    return merge_batches(batches, start_cursors, limit)


def _sources_needing_more(batches: Mapping[str, _Batch], limit: int) -> set[str]:
    """Return the sources whose tasks so far all belong on the page, so that their next ones might too."""
    times = (changed_at(entry.task) for batch in batches.values() for entry in batch.entries)
    times_on_page = heapq.nlargest(limit, times)
    return {
        name
        for name, batch in batches.items()
        if batch.entries and changed_at(batch.entries[-1].task) >= times_on_page[-1]
    }


async def read_unfinished_outside_orbit(reader: TaskReader, batch_size: int) -> list[TaskPage]:
    """Return the unfinished tasks that Orbit's own counts miss, as one page of about `batch_size` for each source.

    These are still in the outbox, or have ended in Orbit while their result is not stored. Each source is read once for
    all states. A page's `next` only says that there are more.
    """
    sources: dict[str, _Source] = {
        "results": partial(_read_orbit, reader, _UNFINISHED_RESULTS, "results"),
        "given-up": partial(_read_discarded, reader, only_requested=True),
        **{f"outbox{queue_id}": partial(_read_next_to_send, reader, queue_id) for queue_id in reader.outbox.queue_ids},
    }
    return [
        TaskPage(
            [task for _, task in batch.entries if task.status.state in UNFINISHED_STATES],
            {} if batch.next is None else {name: batch.next},
        )
        for name, batch in (await _read_sources(sources, dict.fromkeys(sources, ""), batch_size)).items()
    ]


def merge_batches(batches: Mapping[str, _Batch], start_cursors: Cursors, limit: int) -> TaskPage:
    """Merge the batches into a page of the newest tasks, and advance each cursor past the tasks taken. No I/O."""
    streams = [[(name, entry) for entry in batch.entries] for name, batch in batches.items()]
    newest_first = heapq.merge(*streams, key=lambda name_and_entry: changed_at(name_and_entry[1].task), reverse=True)
    tasks = []
    next_cursors = dict(start_cursors)
    for name, entry in islice(newest_first, limit):
        tasks.append(entry.task)
        next_cursors[name] = entry.cursor
    for name, batch in batches.items():
        # If the page has taken all of a batch, its cursor also moves past the tasks that the filter has left out.
        is_used_up = not batch.entries or next_cursors[name] == batch.entries[-1].cursor
        if not is_used_up:
            continue
        if batch.next is None:
            del next_cursors[name]
        else:
            next_cursors[name] = batch.next
    # An outbox row is marked as submitted a moment after Orbit has got its task, so the task can be there twice.
    keys_in_orbit = {task.facts.run.task.key for task in tasks if task.facts.run}
    unique = [task for task in tasks if not (task.facts.unsent and task.facts.unsent.entry.key in keys_in_orbit)]
    return TaskPage(unique, next_cursors)


async def _read_sources(sources: Mapping[str, _Source], cursors: Cursors, batch_size: int) -> dict[str, _Batch]:
    """Read one batch from each source in `cursors`, concurrently."""
    try:
        async with asyncio.TaskGroup() as group:
            reads = {name: group.create_task(sources[name](cursor, batch_size)) for name, cursor in cursors.items()}
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return {name: read.result() for name, read in reads.items()}


def _choose_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, _Source]:
    """Return the sources that can have tasks which match the filter, by their names.

    A task can be in several sources. So that a list of one state has it only once, it is taken from its `_home_source`.
    """
    if task_filter.cause == HELD:
        return {"held": partial(_read_held, reader)}
    sources = _outbox_sources(reader, task_filter)
    # Tasks that wait for others, and tasks that could not be submitted, are only in the outbox.
    if task_filter.flows or task_filter.cause == NOT_SENT or task_filter.place is Location.OUTBOX:
        return sources
    sources |= _orbit_sources(reader, task_filter) if reader.can_read_tasks else _result_sources(reader, task_filter)
    if task_filter.place is Location.ORBIT:
        return sources
    return sources | _quarantine_sources(reader, task_filter)


def _outbox_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, _Source]:
    if task_filter.place not in {None, Location.OUTBOX}:
        return {}
    sources: dict[str, _Source] = {}
    for row_state in _OUTBOX_STATES.get(task_filter.state, ()):
        waits_for_others = row_state is RowState.BLOCKED
        if task_filter.flows in {None, waits_for_others}:
            # A row names either our queue or none, and each of the two is read as a source of its own.
            for number, queue_id in enumerate(reader.outbox.queue_ids):
                sources[f"{row_state}{number}"] = partial(_read_outbox, reader, row_state, queue_id)
    return sources


def _orbit_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, _Source]:
    state, place = task_filter.state, task_filter.place
    sources: dict[str, _Source] = {}
    for number, conditions in enumerate(_orbit_searches(reader, task_filter)):
        if state is None:  # one search finds all tasks, so none is found twice, and no home source is needed
            sources[f"orbit{number}"] = partial(_read_orbit, reader, conditions, None)
            continue
        if place is not Location.RESULT:
            in_state = {**conditions, **_ORBIT_CONDITIONS[state]}
            sources[f"orbit{number}"] = partial(_read_orbit, reader, in_state, "orbit")
        if state in _RESULT_CONDITIONS and place is not Location.ORBIT and task_filter.is_urgent is not False:
            unstored = {**conditions, **_RESULT_CONDITIONS[state]}
            sources[f"results{number}"] = partial(_read_orbit, reader, unstored, "results")
    return sources


def _result_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, _Source]:
    """Return the sources that need no tasks:read. The inbox has no index by state, so it is not read for rare ones."""
    only_failed = task_filter.state is DisplayState.FAILED and task_filter.is_urgent is not False
    if not only_failed and task_filter.state not in {None, DisplayState.SUCCEEDED}:
        return {}
    sources: dict[str, _Source] = {
        f"deliveries{number}": partial(_read_deliveries, reader, state, only_failed=only_failed)
        for number, state in enumerate(UNACKNOWLEDGED_STATES)
    }
    return sources if only_failed else sources | {"inbox": partial(_read_inbox, reader)}


def _quarantine_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, _Source]:
    """Return the sources in the quarantine. The task of an open entry is failed and urgent.

    That of a discarded entry is not urgent. It is failed if its `exactly_once` function has failed for the last time,
    cancelled if an operator has discarded it, and waiting if an operator has since asked for a retry.
    """
    state = task_filter.state
    sources: dict[str, _Source] = {}
    if state is DisplayState.FAILED and task_filter.is_urgent is not False:
        sources["quarantined"] = partial(_read_quarantined, reader)
    if state in {DisplayState.FAILED, DisplayState.CANCELLED, DisplayState.WAITING} and not task_filter.is_urgent:
        sources["given-up"] = partial(_read_discarded, reader, only_requested=state is DisplayState.WAITING)
    return sources


def _home_source(task: Task) -> str:
    """Return which kind of source lists a task that several can find: "orbit", "results" or "quarantine".

    For example, all three find a task that has failed in Orbit, and whose result is in the quarantine. Its place is
    RESULT, so "orbit" leaves it out. It has a current refusal, so "results" leaves it out too.
    """
    if task.status.place is not Location.RESULT:
        return "orbit"
    refusal = task.facts.refusal
    # An open entry in the quarantine is out of date if the task is not failed any more, as when a later try has asked
    # for a retry. The search "results" lists such a task.
    is_current = refusal is not None and (
        task.status.state is DisplayState.FAILED or refusal.state is QuarantineState.DISCARDED
    )
    return "quarantine" if is_current else "results"


def _orbit_searches(reader: TaskReader, task_filter: TaskFilter) -> list[dict[str, Any]]:
    """Return the arguments of the searches by which Orbit leaves out most tasks that do not match the filter.

    A name takes two searches. Usually, it is the task's handler. But some tasks share one of SHARED_HANDLERS, and have
    their name in a label.

    Orbit stores no queue name with a task. So a queue is searched by the kinds of tasks that its workers have reported.
    """
    times = {name: format_time(at) for name, at in (("since", task_filter.since), ("until", task_filter.until)) if at}
    if task_filter.name:
        name = name_of(task_filter.name)
        if is_hashed(name):  # the label of a Django task is never hashed, so Orbit cannot compare it
            own, shared = [name, DJANGO_TASK_HANDLER], list(CARRIERS)
        else:
            own, shared = [name], list(SHARED_HANDLERS)
        return [times | {"handlers": own}, times | {"handlers": shared, "task_label": name}]
    if kinds := reader.queues.kinds_in(task_filter.queue)[:KINDS_MAX]:
        handlers, versions, _ = (sorted(set(column)) for column in zip(*kinds, strict=True))
        return [times | {"handlers": handlers, "handler_versions": versions}]
    return [times]


async def _read_orbit(
    reader: TaskReader, conditions: Mapping[str, Any], home: str | None, cursor: str, batch_size: int
) -> _Batch:
    """Search Orbit. With a `home`, only return the tasks that have it as their `_home_source`."""
    page = await reader.search(**conditions, **({"after": cursor} if cursor else {}), limit=batch_size)
    entries = [
        _Entry(run.position, task)
        for run, task in zip(page.tasks, await reader.tasks_from_runs(page.tasks), strict=True)
        if _is_listed(run, task, home)
    ]
    return _Batch(entries, page.next or None)


def _is_listed(run: FoundTask, task: Task, home: str | None) -> bool:
    """Whether the source `home` should list this run. `home` is None in a list of all states.

    Instead of a replaced run, the list normally has only the next one.
    """
    if task.status.place is Location.ORBIT and is_replaced(run):
        # Until a worker has stored this run's result, the next run exists nowhere else, so this one stands for it.
        is_unstored = bool(run.delivery and run.delivery.state is not DeliveryState.ACKED) and not task.facts.is_stored
        return home == "results" and is_unstored
    return home in {None, _home_source(task)}


async def _read_deliveries(
    reader: TaskReader, state: DeliveryState, cursor: str, batch_size: int, *, only_failed: bool
) -> _Batch:
    """Read results that are not stored. With `only_failed`, only the failed ones that the quarantine lacks."""
    subscription_id = reader.settings.subscription_id
    page = await reader.client.list_deliveries(subscription_id, state=state, after=cursor or None, limit=batch_size)
    records = page.deliveries
    if only_failed and state is not DeliveryState.EXPIRED:
        if not any(record.epoch for record in records):  # only the backlog follows, which was never sent
            return _Batch([], None)
        records = [record for record in records if record.cause]
    entries = [
        _Entry(task.facts.record.delivery_id, task)
        for task in await reader.tasks_from_deliveries(records)
        if task.facts.record and not (only_failed and task.facts.refusal)
    ]
    return _Batch(entries, page.next or None)


async def _read_inbox(reader: TaskReader, cursor: str, batch_size: int) -> _Batch:
    """Read the stored results. A task with several is listed by its last."""
    at, event_id = _parse_cursor(cursor) or (reader.now.replace(tzinfo=None), "")
    try:
        rows = await reader.inbox.events_before(at, event_id, batch_size)
    except TooLarge:
        reader.note_left_out(f"The inbox is too large to list its results. Create an index: {CREATE_TIME_INDEX}")
        return _Batch([], None)
    events = {_format_cursor(row.accepted_at, row.event_id): summarize_event(row) for row in rows}
    versions = await reader.read_stored_versions([event.task_id for event in events.values()])
    entries = [
        _Entry(position, reader.task_from_inbox(event))
        for position, event in events.items()
        if event.task_version == str(versions.get(event.task_id))
    ]
    return _Batch(entries, next(reversed(events)) if len(rows) == batch_size else None)


async def _read_outbox(reader: TaskReader, state: RowState, queue_id: str, cursor: str, batch_size: int) -> _Batch:
    return await _outbox_batch(
        reader, await reader.outbox.page(state, queue_id, _parse_cursor(cursor), batch_size), batch_size
    )


async def _read_next_to_send(reader: TaskReader, queue_id: str, _cursor: str, batch_size: int) -> _Batch:
    """Read the oldest rows of the outbox, which show how long a queue's tasks have waited."""
    return await _outbox_batch(reader, await reader.outbox.next_to_send(queue_id, batch_size), batch_size)


async def _outbox_batch(reader: TaskReader, rows: list[UnsentTask], batch_size: int) -> _Batch:
    # `entry.queue` is the id of a queue in Orbit, not a queue name.
    user_rows = [row for row in rows if row.entry.queue in reader.outbox.queue_ids and not row.is_machinery]
    tasks = await reader.tasks_from_outbox(user_rows)
    entries = [
        _Entry(_format_cursor(row.entry.due_at, row.entry.key), task)
        for row, task in zip(user_rows, tasks, strict=True)
    ]
    return _Batch(
        entries, _format_cursor(rows[-1].entry.due_at, rows[-1].entry.key) if len(rows) == batch_size else None
    )


async def _read_held(reader: TaskReader, cursor: str, batch_size: int) -> _Batch:
    """Read the tasks that cannot start because a task that they wait for has not succeeded."""
    keys = sorted(key for key in await reader.flows.held_keys() if key > cursor)
    rows = sorted(await reader.outbox.find_by_keys(keys[:batch_size]), key=lambda row: row.entry.key)
    entries = [
        _Entry(row.entry.key, task) for row, task in zip(rows, await reader.tasks_from_outbox(rows), strict=True)
    ]
    return _Batch(entries, keys[batch_size - 1] if len(keys) > batch_size else None)


async def _read_quarantined(reader: TaskReader, cursor: str, batch_size: int) -> _Batch:
    """Read the open entries of the quarantine by their first failure, because each try changes the time of the last."""
    after = _parse_cursor(cursor)
    entries = sorted(
        (
            entry
            for entry in await reader.quarantine.list_open(2 * MAX_EVENTS)
            if after is None or (entry.first_seen_at, entry.delivery_id) < after
        ),
        key=lambda entry: (entry.first_seen_at, entry.delivery_id),
        reverse=True,
    )
    cursors = [_format_cursor(entry.first_seen_at, entry.delivery_id) for entry in entries[:batch_size]]
    return _quarantine_batch(
        cursors, await reader.tasks_from_quarantine(entries[:batch_size]), has_more=len(entries) > batch_size
    )


async def _read_discarded(reader: TaskReader, cursor: str, batch_size: int, *, only_requested: bool) -> _Batch:
    """Read the discarded entries of the quarantine. With `only_requested`, only those with a requested retry."""
    rows = await reader.quarantine.list_discarded(_parse_cursor(cursor), batch_size, only_requested=only_requested)
    cursors = [_format_cursor(discarded_at, entry.delivery_id) for discarded_at, entry in rows]
    return _quarantine_batch(
        cursors, await reader.tasks_from_quarantine([entry for _, entry in rows]), has_more=len(rows) == batch_size
    )


def _quarantine_batch(cursors: list[str], tasks: list[Task], *, has_more: bool) -> _Batch:
    entries = [
        _Entry(cursor, task) for cursor, task in zip(cursors, tasks, strict=True) if _home_source(task) == "quarantine"
    ]
    return _Batch(entries, cursors[-1] if has_more else None)


def _format_cursor(at: datetime, name: str) -> str:
    return f"{valid_time(at).isoformat()} {name}"


def _parse_cursor(cursor: str) -> tuple[datetime, str] | None:
    at, _, name = cursor.partition(" ")
    try:
        return (datetime.fromisoformat(at).replace(tzinfo=None), name) if cursor else None
    except ValueError:
        raise InvalidValue("The position", "must be that of an earlier page") from None
