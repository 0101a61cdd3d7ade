"""Lists of the user's tasks. Each place where a task can be is a source, and a page merges the sources.

Every source has its own order and position. So a list is only roughly in the order of time, but going through it skips
and repeats no task that stays as it is. A source can have many tasks that are not wanted, so none is read on once all
together have filled the page. A page also has a time limit, and may then be short.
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

from orbit.protocol.celery_names import name_of
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.search import FOUND_MAX, KINDS_MAX
from orbit.protocol.http.tasks import DeliveryState, TaskState
from orbit.protocol.json.values import format_time, parse_time
from receiver.inbox.attempts import RETRYING
from receiver.observe.flow_problems import HELD
from receiver.observe.tasks.reader import SHARED_HANDLERS
from receiver.observe.tasks.state import NOT_SENT, DisplayState, Location, is_replaced
from receiver.records.outbox.states import RowState, valid_time
from receiver.records.quarantine import MAX_EVENTS as QUARANTINED_MOST
from receiver.records.quarantine import QuarantineState as Keeping

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.protocol.http.search import FoundTask
    from receiver.observe.tasks.reader import Task, TaskReader
    from receiver.records.outbox.unsent import UnsentTask

SEARCH_TIMEOUT_S: Final = 1.0
_SMALL_BATCH_SIZE: Final = 10
UNFINISHED_STATES: Final = (DisplayState.WAITING, DisplayState.SCHEDULED, DisplayState.RUNNING)

Cursors: TypeAlias = Mapping[str, str]
"""Where each source goes on, by its name. One that is missing is at its end, and an empty text is its start."""

_ORBIT_CONDITIONS: Final[Mapping[DisplayState, Mapping[str, Any]]] = {
    DisplayState.SCHEDULED: {"states": [TaskState.WAITING], "delayed": True},
    DisplayState.WAITING: {"states": [TaskState.WAITING], "delayed": False},
    DisplayState.RUNNING: {"states": [TaskState.LEASED, TaskState.RUNNING]},
    DisplayState.SUCCEEDED: {"states": [TaskState.SUCCEEDED]},
    DisplayState.FAILED: {"states": [TaskState.FAILED]},
    DisplayState.NEEDS_REVIEW: {"states": [TaskState.NEEDS_REVIEW]},
    DisplayState.CANCELLED: {"states": [TaskState.CANCELLED]},
}
_OUTBOX_STATES: Final[Mapping[DisplayState | None, tuple[RowState, ...]]] = {
    None: (RowState.WAITING, RowState.BLOCKED, RowState.REFUSED, RowState.DISCARDED),
    DisplayState.SCHEDULED: (RowState.WAITING,),
    DisplayState.WAITING: (RowState.WAITING, RowState.BLOCKED),
    DisplayState.FAILED: (RowState.REFUSED,),
    DisplayState.CANCELLED: (RowState.DISCARDED,),
}
_UNFINISHED_RESULTS: Final[Mapping[str, Any]] = {"unstored": True, "only_cause": RETRYING}
_RESULT_CONDITIONS: Final[Mapping[DisplayState, Mapping[str, Any]]] = {
    DisplayState.SCHEDULED: _UNFINISHED_RESULTS,
    DisplayState.WAITING: _UNFINISHED_RESULTS,
    DisplayState.RUNNING: _UNFINISHED_RESULTS,
    DisplayState.FAILED: {"unstored": True},
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskFilter:
    """The conditions of a list. `flows` says whether the tasks must wait for others, or must not.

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

    def has(self, task: Task) -> bool:
        """Whether a task meets all conditions."""
        at = changed_at(task)
        return (
            self.state in {None, task.status.state}
            and self.place in {None, task.status.place}
            and self.is_urgent in {None, task.status.is_urgent}
            and self.queue in {"", task.queue}
            and self.cause in {"", task.status.cause}
            # Orbit counts tasks by the form that their names have there.
            and (self.name in {"", task.name} or name_of(self.name) == name_of(task.name))
            and (self.since or at) <= at <= (self.until or at)
        )


class TaskPage(NamedTuple):
    """Some tasks, and where the list goes on. At its end, `next` is empty."""

    tasks: list[Task]
    next: Cursors


class _Batch(NamedTuple):
    """Tasks of one source, each with the position behind it. `next` is None at the source's end."""

    found: list[tuple[str, Task]]
    next: str | None


_Source: TypeAlias = Callable[[str, int], Coroutine[Any, Any, _Batch]]
"""Reads about so many tasks from a position."""


def changed_at(task: Task) -> datetime:
    """Return the time by which a task is sorted. That of a scheduled one lies in the future, so it is not used."""
    facts = task.facts
    if facts.run is not None:
        return parse_time(facts.run.task.updated_at, "updated_at")
    return facts.unsent.entry.created_at.replace(tzinfo=facts.now.tzinfo) if facts.unsent else task.status.at


async def read_page(
    reader: TaskReader,
    wanted: TaskFilter,
    limit: int,
    positions: Cursors | None = None,
    within_s: float = SEARCH_TIMEOUT_S,
) -> TaskPage:
    """Return the first page, or that from `positions`. Raises InvalidValue, and what `TaskReader` raises."""
    sources = _choose_sources(reader, wanted)
    begins = dict.fromkeys(sources, "") if positions is None else {n: at for n, at in positions.items() if n in sources}
    batches = {name: _Batch([], at) for name, at in begins.items()}

    async def read_on(names: Iterable[str], most: int) -> None:
        going_on = {name: at for name in names if (at := batches[name].next) is not None}
        for name, batch in (await _read_sources(sources, going_on, most)).items():
            found = [(at, task) for at, task in batch.found if wanted.has(task)]
            batches[name] = _Batch([*batches[name].found, *found], batch.next)

    stop, most = time.monotonic() + within_s, min(limit, FOUND_MAX)
    # Most tasks are in Orbit, so beside these, a few from each other source usually reach back further than the page.
    main = [name for name in begins if name.startswith("orbit")] or list(begins)
    others = [name for name in begins if name not in main]
    await read_on(main, most)
    await read_on(others, min(most, _SMALL_BATCH_SIZE))
    await read_on(_sources_needing_more(batches, limit) & set(others), most)
    while sum(len(one.found) for one in batches.values()) < limit and time.monotonic() < stop:
        if all(one.next is None for one in batches.values()):
            break
        await read_on(begins, FOUND_MAX)
    return merge_batches(batches, begins, limit)


def _sources_needing_more(batches: Mapping[str, _Batch], limit: int) -> set[str]:
    """Return the sources that have found some tasks, all of which belong on the page."""
    newest = heapq.nlargest(limit, (changed_at(task) for batch in batches.values() for _, task in batch.found))
    return {name for name, batch in batches.items() if batch.found and changed_at(batch.found[-1][1]) >= newest[-1]}


async def read_unfinished_outside_orbit(reader: TaskReader, most: int) -> list[TaskPage]:
    """Return about `most` of each sort of unfinished tasks that Orbit has not got yet, or takes for ended.

    Each source is read once for all states. A page's `next` only says that there are more.
    """
    sources: dict[str, _Source] = {
        "results": partial(_read_orbit, reader, _UNFINISHED_RESULTS, "results"),
        "given-up": partial(_read_discarded, reader, only_requested=True),
        **{f"outbox{one}": partial(_read_next_to_send, reader, one) for one in reader.outbox.queue_ids},
    }
    return [
        TaskPage(
            [task for _, task in batch.found if task.status.state in UNFINISHED_STATES],
            {} if batch.next is None else {name: batch.next},
        )
        for name, batch in (await _read_sources(sources, dict.fromkeys(sources, ""), most)).items()
    ]


def merge_batches(batches: Mapping[str, _Batch], begins: Cursors, limit: int) -> TaskPage:
    """Take the newest of the sources' first tasks, again and again. No I/O."""
    streams = [[(name, position, task) for position, task in batch.found] for name, batch in batches.items()]
    taken = list(islice(heapq.merge(*streams, key=lambda one: changed_at(one[2]), reverse=True), limit))
    after = {**begins, **{name: position for name, position, _ in taken}}
    for name, batch in batches.items():
        if not batch.found or after[name] == batch.found[-1][0]:
            if batch.next is None:
                del after[name]
            else:
                after[name] = batch.next
    # The relay marks a row a moment after Orbit has got its task.
    sent = {task.facts.run.task.key for _, _, task in taken if task.facts.run}
    return TaskPage(
        [task for _, _, task in taken if not (task.facts.unsent and task.facts.unsent.entry.key in sent)], after
    )


async def _read_sources(sources: Mapping[str, _Source], positions: Cursors, most: int) -> dict[str, _Batch]:
    try:
        async with asyncio.TaskGroup() as group:
            reading = {name: group.create_task(sources[name](at, most)) for name, at in positions.items()}
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return {name: one.result() for name, one in reading.items()}


def _choose_sources(reader: TaskReader, wanted: TaskFilter) -> dict[str, _Source]:
    """A task can be in several sources. In a list of one state, it is only taken from that of its `_home_source`."""
    if wanted.cause == HELD:
        return {"held": partial(_read_held, reader)}
    sources: dict[str, _Source] = {}
    if wanted.place in {None, Location.OUTBOX}:
        states = [
            one for one in _OUTBOX_STATES.get(wanted.state, ()) if wanted.flows in {None, one is RowState.BLOCKED}
        ]
        for state in states:
            for number, queue_id in enumerate(reader.outbox.queue_ids):
                sources[f"{state}{number}"] = partial(_read_outbox, reader, state, queue_id)
    if wanted.flows or wanted.cause == NOT_SENT or wanted.place is Location.OUTBOX:
        return sources
    for number, conditions in enumerate(_orbit_searches(reader, wanted)):
        if wanted.state is None:
            sources[f"orbit{number}"] = partial(_read_orbit, reader, conditions, None)
            continue
        if wanted.place is not Location.RESULT:
            sources[f"orbit{number}"] = partial(
                _read_orbit, reader, {**conditions, **_ORBIT_CONDITIONS[wanted.state]}, "orbit"
            )
        if wanted.state in _RESULT_CONDITIONS and wanted.place is not Location.ORBIT and wanted.is_urgent is not False:
            unstored = {**conditions, **_RESULT_CONDITIONS[wanted.state]}
            sources[f"results{number}"] = partial(_read_orbit, reader, unstored, "results")
    if wanted.place is Location.ORBIT:
        return sources
    if wanted.state is DisplayState.FAILED and wanted.is_urgent is not False:
        sources["quarantined"] = partial(_read_quarantined, reader)
    if wanted.state in {DisplayState.FAILED, DisplayState.CANCELLED, DisplayState.WAITING} and not wanted.is_urgent:
        sources["given-up"] = partial(_read_discarded, reader, only_requested=wanted.state is DisplayState.WAITING)
    return sources


def _home_source(task: Task) -> str:
    if task.status.place is not Location.RESULT:
        return "orbit"
    refusal = task.facts.refusal
    # An open row can be left from an earlier failure of a task that now waits for its own retry.
    is_current = refusal is not None and (
        task.status.state is DisplayState.FAILED or refusal.state is Keeping.DISCARDED
    )
    return "quarantine" if is_current else "results"


def _orbit_searches(reader: TaskReader, wanted: TaskFilter) -> list[dict[str, Any]]:
    """Let Orbit leave out most of what is not wanted. A name takes two searches, because of the shared handlers."""
    times = {name: format_time(at) for name, at in (("since", wanted.since), ("until", wanted.until)) if at}
    if wanted.name:
        name = name_of(wanted.name)
        return [times | {"handlers": [name]}, times | {"handlers": list(SHARED_HANDLERS), "task_label": name}]
    if kinds := reader.queues.kinds_in(wanted.queue)[:KINDS_MAX]:
        handlers, versions, _ = (sorted(set(column)) for column in zip(*kinds, strict=True))
        return [times | {"handlers": handlers, "handler_versions": versions}]
    return [times]


async def _read_orbit(
    reader: TaskReader, conditions: Mapping[str, Any], home: str | None, at: str, most: int
) -> _Batch:
    page = await reader.search(**conditions, **({"after": at} if at else {}), limit=most)
    found = [
        (run.position, task)
        for run, task in zip(page.tasks, await reader.of_runs(page.tasks), strict=True)
        if _is_listed(run, task, home)
    ]
    return _Batch(found, page.next or None)


def _is_listed(run: FoundTask, task: Task, home: str | None) -> bool:
    if task.status.place is Location.ORBIT and is_replaced(run):
        # Until a worker has stored this run's result, the next run exists nowhere else, so this one stands for it.
        is_unstored = bool(run.delivery and run.delivery.state is not DeliveryState.ACKED) and not task.facts.is_stored
        return home == "results" and is_unstored
    return home in {None, _home_source(task)}


async def _read_outbox(reader: TaskReader, state: RowState, queue_id: str, at: str, most: int) -> _Batch:
    return await _outbox_batch(reader, await reader.outbox.page(state, queue_id, _parse_cursor(at), most), most)


async def _read_next_to_send(reader: TaskReader, queue_id: str, _at: str, most: int) -> _Batch:
    """The oldest rows tell for how long a queue's tasks have waited."""
    return await _outbox_batch(reader, await reader.outbox.next_to_send(queue_id, most), most)


async def _outbox_batch(reader: TaskReader, rows: list[UnsentTask], most: int) -> _Batch:
    own = [row for row in rows if row.entry.queue in reader.outbox.queue_ids and not row.is_machinery]
    tasks = await reader.of_unsent(own)
    found = [(_format_cursor(row.entry.due_at, row.entry.key), task) for row, task in zip(own, tasks, strict=True)]
    return _Batch(found, _format_cursor(rows[-1].entry.due_at, rows[-1].entry.key) if len(rows) == most else None)


async def _read_held(reader: TaskReader, at: str, most: int) -> _Batch:
    keys = sorted(key for key in await reader.flows.held_keys() if key > at)
    rows = sorted(await reader.outbox.find_by_keys(keys[:most]), key=lambda one: one.entry.key)
    found = [(row.entry.key, task) for row, task in zip(rows, await reader.of_unsent(rows), strict=True)]
    return _Batch(found, keys[most - 1] if len(keys) > most else None)


async def _read_quarantined(reader: TaskReader, at: str, most: int) -> _Batch:
    """They are sorted by their first failure, because each further try changes the time of the last."""
    after = _parse_cursor(at)
    entries = sorted(
        (
            one
            for one in await reader.quarantine.list_open(2 * QUARANTINED_MOST)
            if after is None or (one.first_seen_at, one.delivery_id) < after
        ),
        key=lambda one: (one.first_seen_at, one.delivery_id),
        reverse=True,
    )
    positions = [_format_cursor(one.first_seen_at, one.delivery_id) for one in entries[:most]]
    return _quarantine_batch(positions, await reader.of_refusals(entries[:most]), has_more=len(entries) > most)


async def _read_discarded(reader: TaskReader, at: str, most: int, *, only_requested: bool) -> _Batch:
    rows = await reader.quarantine.list_discarded(_parse_cursor(at), most, only_requested=only_requested)
    positions = [_format_cursor(when, one.delivery_id) for when, one in rows]
    return _quarantine_batch(positions, await reader.of_refusals([one for _, one in rows]), has_more=len(rows) == most)


def _quarantine_batch(positions: list[str], tasks: list[Task], *, has_more: bool) -> _Batch:
    found = [(at, task) for at, task in zip(positions, tasks, strict=True) if _home_source(task) == "quarantine"]
    return _Batch(found, positions[-1] if has_more else None)


def _format_cursor(at: datetime, name: str) -> str:
    return f"{valid_time(at).isoformat()} {name}"


def _parse_cursor(position: str) -> tuple[datetime, str] | None:
    at, _, name = position.partition(" ")
    try:
        return (datetime.fromisoformat(at).replace(tzinfo=None), name) if position else None
    except ValueError:
        raise InvalidValue("The position", "must be that of an earlier page") from None
