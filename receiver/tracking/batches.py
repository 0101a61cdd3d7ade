"""Read one batch of tasks from Orbit, the outbox, the inbox or the quarantine, starting at a cursor."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.tasks import DeliveryState
from receiver.core.observe.find import summarize_event
from receiver.core.records.outbox.states import RowState, valid_time
from receiver.core.records.quarantine import MAX_EVENTS, QuarantineState
from receiver.tracking.state import DisplayState, Location, is_replaced, shown_cause

if TYPE_CHECKING:
    from orbit.protocol.http.search import FoundTask
    from receiver.outbox.records.unsent import UnsentTask
    from receiver.tracking.reader import Task, TaskReader


class Entry(NamedTuple):
    """A task in a source, and the cursor at which the source continues after it."""

    cursor: str
    task: Task


class Batch(NamedTuple):
    """Some tasks of one source, in that source's order. `next` is None if the source is exhausted."""

    entries: list[Entry]
    next: str | None


async def read_orbit(
    reader: TaskReader, conditions: Mapping[str, Any], home: str | None, cursor: str, batch_size: int
) -> Batch:
    """Search Orbit. With a `home`, only return the tasks that have it as their `_home_source`."""
    page = await reader.search(**conditions, **({"after": cursor} if cursor else {}), limit=batch_size)
    tasks = [task.itself if home == "orbit" else task for task in await reader.tasks_from_runs(page.tasks)]
    entries = [
        Entry(run.position, task) for run, task in zip(page.tasks, tasks, strict=True) if _is_listed(run, task, home)
    ]
    return Batch(entries, page.next or None)


def _home_source(task: Task) -> str:
    """Return which kind of source lists a task that several can find: "orbit", "results" or "quarantine".

    For example, all three find a task that has succeeded in Orbit, and whose result is in the quarantine. Its place is
    RESULT, so "orbit" leaves it out. It has a current refusal, so "results" leaves it out too.

    Each part of a task has its own home. So a list of failed tasks has the same tasks as Orbit's count of them.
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


def _is_listed(run: FoundTask, task: Task, home: str | None) -> bool:
    """Whether the source `home` should list this run. `home` is None in a list of all states.

    Instead of a replaced run, the list normally has only the next one.
    """
    if task.status.place is Location.ORBIT and is_replaced(run):
        # Until a worker has stored this run's result, the next run exists nowhere else, so this one stands for it.
        is_unstored = bool(run.delivery and run.delivery.state is not DeliveryState.ACKED) and not task.facts.is_stored
        return home == "results" and is_unstored
    return home in {None, _home_source(task)}


async def read_deliveries(
    reader: TaskReader, state: DeliveryState, cursor: str, batch_size: int, *, only_failed: bool, cause: str
) -> Batch:
    """Read results that are not stored. With `only_failed`, only the failed ones that the quarantine lacks.

    With a `cause`, the others are skipped before their events are read.
    """
    subscription_id = reader.settings.subscription_id
    page = await reader.client.list_deliveries(subscription_id, state=state, after=cursor or None, limit=batch_size)
    records = page.deliveries
    if only_failed and state is not DeliveryState.EXPIRED:
        if not any(record.epoch for record in records):  # only the backlog follows, which was never sent
            return Batch([], None)
        records = [record for record in records if record.cause]
    if only_failed and cause:
        records = [record for record in records if shown_cause(record.cause or None) == cause]
    entries = [
        Entry(task.facts.record.delivery_id, task)
        for task in await reader.tasks_from_deliveries(records)
        if task.facts.record and not (only_failed and task.facts.refusal)
    ]
    return Batch(entries, page.next or None)


async def read_inbox(reader: TaskReader, cursor: str, batch_size: int) -> Batch:
    """Read the stored results. A task with several is listed by its last."""
    at, event_id = _parse_cursor(cursor) or (reader.now.replace(tzinfo=None), "")
    rows = await reader.inbox.events_before(at, event_id, batch_size)
    events = {_format_cursor(row.accepted_at, row.event_id): summarize_event(row) for row in rows}
    versions = await reader.read_stored_versions([event.task_id for event in events.values()])
    entries = [
        Entry(position, reader.task_from_inbox(event))
        for position, event in events.items()
        if event.task_version == str(versions.get(event.task_id))
    ]
    return Batch(entries, next(reversed(events)) if len(rows) == batch_size else None)


async def read_outbox(reader: TaskReader, state: RowState, queue_id: str, cursor: str, batch_size: int) -> Batch:
    """Read the rows of the outbox in one state."""
    return await _outbox_batch(
        reader, await reader.outbox.page(state, queue_id, _parse_cursor(cursor), batch_size), batch_size
    )


async def read_next_to_send(reader: TaskReader, queue_id: str, _cursor: str, batch_size: int) -> Batch:
    """Read the oldest rows of the outbox, which show how long a queue's tasks have waited."""
    return await _outbox_batch(reader, await reader.outbox.next_to_send(queue_id, batch_size), batch_size)


async def _outbox_batch(reader: TaskReader, rows: list[UnsentTask], batch_size: int) -> Batch:
    # `entry.queue` is the id of a queue in Orbit, not a queue name.
    user_rows = [row for row in rows if row.entry.queue in reader.outbox.queue_ids and not row.is_machinery]
    tasks = await reader.tasks_from_outbox(user_rows)
    entries = [
        Entry(_format_cursor(row.entry.due_at, row.entry.key), task) for row, task in zip(user_rows, tasks, strict=True)
    ]
    return Batch(
        entries, _format_cursor(rows[-1].entry.due_at, rows[-1].entry.key) if len(rows) == batch_size else None
    )


async def read_held(reader: TaskReader, cursor: str, batch_size: int) -> Batch:
    """Read the tasks that cannot start because a task that they wait for has not succeeded."""
    keys = sorted(key for key in await reader.flows.held_keys() if key > cursor)
    rows = sorted(await reader.outbox.find_by_keys(keys[:batch_size]), key=lambda row: row.entry.key)
    entries = [Entry(row.entry.key, task) for row, task in zip(rows, await reader.tasks_from_outbox(rows), strict=True)]
    return Batch(entries, keys[batch_size - 1] if len(keys) > batch_size else None)


async def read_quarantined(reader: TaskReader, cursor: str, batch_size: int, *, cause: str) -> Batch:
    """Read the open entries of the quarantine by their first failure, because each try changes the time of the last."""
    after = _parse_cursor(cursor)
    entries = sorted(
        (
            entry
            for entry in await reader.quarantine.list_open(2 * MAX_EVENTS)
            if (after is None or (entry.first_seen_at, entry.delivery_id) < after)
            and cause in {"", shown_cause(entry.cause)}
        ),
        key=lambda entry: (entry.first_seen_at, entry.delivery_id),
        reverse=True,
    )
    cursors = [_format_cursor(entry.first_seen_at, entry.delivery_id) for entry in entries[:batch_size]]
    return _quarantine_batch(
        cursors, await reader.tasks_from_quarantine(entries[:batch_size]), has_more=len(entries) > batch_size
    )


async def read_discarded(
    reader: TaskReader, cursor: str, batch_size: int, *, only_requested: bool, until: datetime | None = None
) -> Batch:
    """Read the entries that were discarded before `until`. With `only_requested`, only those with a requested retry."""
    start = _parse_cursor(cursor) or (None if until is None else (until.astimezone(UTC).replace(tzinfo=None), ""))
    rows = await reader.quarantine.list_discarded(start, batch_size, only_requested=only_requested)
    cursors = [_format_cursor(discarded_at, entry.delivery_id) for discarded_at, entry in rows]
    return _quarantine_batch(
        cursors, await reader.tasks_from_quarantine([entry for _, entry in rows]), has_more=len(rows) == batch_size
    )


def _quarantine_batch(cursors: list[str], tasks: list[Task], *, has_more: bool) -> Batch:
    entries = [
        Entry(cursor, task) for cursor, task in zip(cursors, tasks, strict=True) if _home_source(task) == "quarantine"
    ]
    return Batch(entries, cursors[-1] if has_more else None)


def _format_cursor(at: datetime, name: str) -> str:
    return f"{valid_time(at).isoformat()} {name}"


def _parse_cursor(cursor: str) -> tuple[datetime, str] | None:
    at, _, name = cursor.partition(" ")
    try:
        return (datetime.fromisoformat(at).replace(tzinfo=None), name) if cursor else None
    except ValueError:
        raise InvalidValue("The position", "must be that of an earlier page") from None
