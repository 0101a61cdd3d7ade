"""Choose the sources that a list of tasks must read. No I/O.

In cursors, sources have these names, most of them with a number appended:

    waiting, ...  the rows of the outbox in one `RowState`
    held          the rows of the outbox that wait for a task which has not succeeded
    orbit         a search in Orbit, by Orbit's own state
    results       a search in Orbit, for tasks that have ended there while their result is not stored
    quarantined   the open entries of the quarantine, which wait for an operator
    given-up      the discarded entries of the quarantine

Without the permission tasks:read, these replace the two searches:

    deliveries    the unacknowledged deliveries in one state, which Orbit lists oldest first
    inbox         the stored results

`results` only looks at the newest deliveries. So the failed results with one cause always come from `deliveries`.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit.protocol.celery import is_hashed
from orbit.protocol.celery_names import CARRIERS, DJANGO_TASK_HANDLER, name_of
from orbit.protocol.http.search import KINDS_MAX
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json.values import format_time
from receiver.core.inbox.attempts import RETRYING
from receiver.core.records.outbox.states import RowState
from receiver.flows.problems import HELD
from receiver.tracking.batches import (
    Batch,
    read_deliveries,
    read_discarded,
    read_held,
    read_inbox,
    read_next_to_send,
    read_orbit,
    read_outbox,
    read_quarantined,
)
from receiver.tracking.deliveries import UNACKNOWLEDGED_STATES
from receiver.tracking.filters import TaskFilter
from receiver.tracking.reader import SHARED_HANDLERS
from receiver.tracking.state import NOT_SENT, DisplayState, Location

if TYPE_CHECKING:
    from receiver.tracking.reader import TaskReader

Source: TypeAlias = Callable[[str, int], Coroutine[Any, Any, Batch]]
"""Takes a cursor and a batch size, and reads about that many tasks."""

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


def choose_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, Source]:
    """Return the sources that can have tasks which match the filter, by their names.

    A task can be in several sources. So that a list of one state has it only once, it is taken from its home source.
    """
    if task_filter.cause == HELD:
        return {"held": partial(read_held, reader)}
    sources = _outbox_sources(reader, task_filter)
    # Tasks that wait for others, and tasks that could not be submitted, are only in the outbox.
    if task_filter.flows or task_filter.cause == NOT_SENT or task_filter.place is Location.OUTBOX:
        return sources
    if reader.can_read_tasks:
        sources |= _orbit_sources(reader, task_filter)
    if not reader.can_read_tasks or _wants_failed_results_by_cause(task_filter):
        sources |= _result_sources(reader, task_filter)
    if task_filter.place is Location.ORBIT:
        return sources
    return sources | _quarantine_sources(reader, task_filter)


def _wants_failed_results_by_cause(task_filter: TaskFilter) -> bool:
    return task_filter.state is DisplayState.FAILED and task_filter.place is Location.RESULT and bool(task_filter.cause)


def unfinished_sources(reader: TaskReader) -> dict[str, Source]:
    """Return the sources of the unfinished tasks that Orbit's own counts miss."""
    return {
        "results": partial(read_orbit, reader, _UNFINISHED_RESULTS, "results"),
        "given-up": partial(read_discarded, reader, only_requested=True),
        **{f"outbox{queue_id}": partial(read_next_to_send, reader, queue_id) for queue_id in reader.outbox.queue_ids},
    }


def _outbox_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, Source]:
    if task_filter.place not in {None, Location.OUTBOX}:
        return {}
    sources: dict[str, Source] = {}
    for row_state in _OUTBOX_STATES.get(task_filter.state, ()):
        waits_for_others = row_state is RowState.BLOCKED
        if task_filter.flows in {None, waits_for_others}:
            # A row names either our queue or none, and each of the two is read as a source of its own.
            for number, queue_id in enumerate(reader.outbox.queue_ids):
                sources[f"{row_state}{number}"] = partial(read_outbox, reader, row_state, queue_id)
    return sources


def _orbit_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, Source]:
    state, place = task_filter.state, task_filter.place
    sources: dict[str, Source] = {}
    if _wants_failed_results_by_cause(task_filter):
        return sources
    for number, conditions in enumerate(_orbit_searches(reader, task_filter)):
        if state is None:  # one search finds all tasks, so none is found twice, and no home source is needed
            sources[f"orbit{number}"] = partial(read_orbit, reader, conditions, None)
            continue
        if place is not Location.RESULT:
            in_state = {**conditions, **_ORBIT_CONDITIONS[state]}
            sources[f"orbit{number}"] = partial(read_orbit, reader, in_state, "orbit")
        if state in _RESULT_CONDITIONS and place is not Location.ORBIT and task_filter.is_urgent is not False:
            unstored = {**conditions, **_RESULT_CONDITIONS[state]}
            sources[f"results{number}"] = partial(read_orbit, reader, unstored, "results")
    return sources


def _result_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, Source]:
    """Return the sources that need no tasks:read. The inbox has no index by state, so it is not read for rare ones."""
    only_failed = task_filter.state is DisplayState.FAILED and task_filter.is_urgent is not False
    if not only_failed and task_filter.state not in {None, DisplayState.SUCCEEDED}:
        return {}
    sources: dict[str, Source] = {
        f"deliveries{number}": partial(read_deliveries, reader, state, only_failed=only_failed, cause=task_filter.cause)
        for number, state in enumerate(UNACKNOWLEDGED_STATES)
    }
    return sources if only_failed else sources | {"inbox": partial(read_inbox, reader)}


def _quarantine_sources(reader: TaskReader, task_filter: TaskFilter) -> dict[str, Source]:
    """Return the sources in the quarantine. The task of an open entry is failed and urgent.

    That of a discarded entry is not urgent. It is failed if its `exactly_once` function has failed for the last time,
    cancelled if an operator has discarded it, and waiting if an operator has since asked for a retry.
    """
    state = task_filter.state
    sources: dict[str, Source] = {}
    if state is DisplayState.FAILED and task_filter.is_urgent is not False:
        sources["quarantined"] = partial(read_quarantined, reader, cause=task_filter.cause)
    if state in {DisplayState.FAILED, DisplayState.CANCELLED, DisplayState.WAITING} and not task_filter.is_urgent:
        sources["given-up"] = partial(
            read_discarded, reader, only_requested=state is DisplayState.WAITING, until=task_filter.until
        )
    return sources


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
