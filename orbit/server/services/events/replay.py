"""Read the frozen events of a subscription again. This changes nothing.

A caller sees nothing that it could not get in another way: the subscription's own events, those of its gap, and with
tasks:read the earlier ones of its application's tasks.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec import UNSET

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.replay import EventTexts, Gap, RemovedEvents, ReplayEntry, ReplayPage, ReplaySource
from orbit.protocol.json.values import format_time, parse_counter, parse_id, parse_time
from orbit.server.decide.gap import Ending, OpenGap, earlier_gap, first_missed_at, of_closings, open_gap
from orbit.server.records import replay as sql
from orbit.server.records.gaps import read_gaps
from orbit.server.records.retention import NEXT_APPLICATION
from orbit.server.services.access import require
from orbit.server.services.events.subscriptions import load
from orbit.server.services.responses import fitting

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction
    from orbit.server.decide import gap as decide
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

PAGE: Final = 1000
ENTRIES_MAX: Final = 10_000
"""More than one task can have, and few enough for one answer."""
_HELD: Final = "held"
_MISSED: Final = "missed"
_TASKS: Final = "tasks"
_LONG_AGO: Final = datetime(1000, 1, 1)  # noqa: DTZ001 - the first DATETIME, in UTC as all of them


class ReplayQuery(NamedTuple):
    """The query of a list. `since` is in UTC, without a time zone."""

    source: ReplaySource = ReplaySource.ACKNOWLEDGED
    since: datetime = _LONG_AGO
    task_id: str | None = None
    after: str | None = None


class _Found(NamedTuple):
    rows: list[tuple[Any, ...]]
    examined: int
    next: str | None = None
    total: int | None = None


class Reader(NamedTuple):
    """Runs statements with the values that say which events a caller may see."""

    tx: Transaction
    viewer: dict[str, Any]
    transaction_s: float
    gaps: Sequence[decide.Gap]

    @property
    def gap(self) -> OpenGap | None:
        return open_gap(self.gaps)

    @property
    def has_given_up_earlier(self) -> bool:
        return (earlier := earlier_gap(self.gaps)) is not None and earlier.ending is Ending.GIVEN_UP

    async def fetch(self, statement: Statement, **given: Any) -> list[tuple[Any, ...]]:
        values = self.viewer | given
        return await self.tx.fetch(statement, {name: values[name] for name in statement.names})


async def list_page(platform: Platform, caller: Caller, subscription_id: str, wanted: ReplayQuery) -> ReplayPage:
    """List events, those of each task in the order of versions. Raises ApiError and InvalidValue. Safe to cancel."""
    if wanted.source is ReplaySource.EARLIER:
        require(caller, Permission.TASKS_READ)
    finders = {ReplaySource.EARLIER: _earlier, ReplaySource.GAP: _in_gap, ReplaySource.GIVEN_UP: _given_up}
    find = _of_task if wanted.task_id else finders.get(wanted.source, _delivered)

    async def work(tx: Transaction) -> ReplayPage:
        reader = await open_reader(platform, tx, caller, subscription_id)
        found = await find(reader, wanted)
        ((removed_until,),) = await reader.fetch(sql.REMOVED_UNTIL)
        earlier = earlier_gap(reader.gaps)
        return ReplayPage(
            entries=[
                ReplayEntry(event_id=event_id, occurred_at=format_time(at), delivery_id=delivery_id or UNSET)
                for event_id, at, delivery_id, *_ in found.rows
                if at >= wanted.since
            ],
            examined=found.examined,
            next=found.next or UNSET,
            total=UNSET if found.total is None else found.total,
            removed_until=UNSET if removed_until is None else format_time(removed_until),
            gap=Gap(number=reader.gap.number, since=format_time(reader.gap.since)) if reader.gap else UNSET,
            earlier=Gap(number=earlier.number, since=format_time(earlier.missed_since))
            if earlier and earlier.ended_at is None
            else UNSET,
        )

    return await platform.read(work)


async def read(platform: Platform, caller: Caller, subscription_id: str, event_ids: list[str]) -> EventTexts:
    """Read as many of the first events as fit into one answer. Raises ApiError. Safe to cancel."""

    async def work(tx: Transaction) -> EventTexts:
        reader = await open_reader(platform, tx, caller, subscription_id)
        sizes: dict[str, int] = dict(await reader.fetch(sql.SIZES, event_ids=event_ids))
        first = event_ids[
            : fitting((sizes.get(event_id, 0) for event_id in event_ids), platform.limits.batch_read_bytes)
        ]
        visible = [event_id for event_id in first if event_id in sizes]
        texts: dict[str, str] = dict(await reader.fetch(sql.TEXTS, event_ids=visible)) if visible else {}
        return EventTexts(texts=[texts.get(event_id) for event_id in first])

    return await platform.read(work)


async def removed(platform: Platform, caller: Caller, subscription_id: str) -> RemovedEvents:
    """List the last acknowledged events that retention has removed. Raises ApiError. Safe to cancel."""

    async def work(tx: Transaction) -> RemovedEvents:
        rows = await (await open_reader(platform, tx, caller, subscription_id)).fetch(sql.REMOVED)
        return RemovedEvents(
            entries=[ReplayEntry(event_id=event_id, occurred_at=format_time(at)) for event_id, at in rows]
        )

    return await platform.read(work)


async def open_reader(platform: Platform, tx: Transaction, caller: Caller, subscription_id: str) -> Reader:
    subscription = await load(tx, caller, subscription_id)
    gaps = await read_gaps(tx, subscription_id)
    gap = open_gap(gaps)
    viewer = {
        "gap_since": gap and gap.since,
        "subscription_id": subscription_id,
        "queue_id": caller.queue_id,
        "event_types": [event_type.value for event_type in subscription.event_types],
        # No task's application equals NULL.
        "application_id": caller.application_id if Permission.TASKS_READ.value in caller.permissions else None,
    }
    return Reader(tx, viewer, platform.limits.transaction_s, gaps)


async def _delivered(reader: Reader, wanted: ReplayQuery) -> _Found:
    number = await _last_before(reader, wanted.since) if wanted.after is None else parse_counter(wanted.after, "after")
    total = None if wanted.after else (await reader.fetch(sql.COUNT_DELIVERIES, number=number))[0][0]
    return (await _deliveries_after(reader, sql.DELIVERIES[wanted.source], number))._replace(total=total)


async def _deliveries_after(reader: Reader, statement: Statement, number: int) -> _Found:
    rows = await reader.fetch(statement, number=number, page=PAGE)
    return _Found([row for row in rows if row[4]], len(rows), str(rows[-1][3]) if len(rows) == PAGE else None)


async def _last_before(reader: Reader, since: datetime) -> int:
    """Return a number up to which all deliveries are of events from before a time."""
    if since <= _LONG_AGO + timedelta(days=1):
        return 0
    # A delivery has its time from the beginning of its transaction, and its number from the end.
    before = since - timedelta(seconds=reader.transaction_s)
    low, high = 0, (await reader.fetch(sql.LAST_ACKED))[0][0] or 0
    while low < high:
        middle = (low + high + 1) // 2
        rows = await reader.fetch(sql.NEXT_ACKED, number=middle)
        low, high = (rows[0][0], high) if rows and rows[0][1] < before else (low, middle - 1)
    return low


async def _earlier(reader: Reader, wanted: ReplayQuery) -> _Found:
    if reader.has_given_up_earlier:
        return _Found([], 0)
    time, task_id = (wanted.since, "") if wanted.after is None else _place(wanted.after)
    time = max(time, _LONG_AGO)
    total = None if task_id else (await reader.fetch(sql.COUNT_TASKS, time=time))[0][0]
    found = await _tasks_after(reader, [reader.viewer["application_id"]], time, task_id)
    before = first_missed_at(reader.gaps)
    return found._replace(rows=[row for row in found.rows if row[3] != "DISCARDED" and row[1] < before], total=total)


async def _tasks_after(reader: Reader, application_ids: Sequence[str], time: datetime, task_id: str) -> _Found:
    """Find the events that only a replay brings, for the next page of these applications' tasks."""
    tasks: list[tuple[Any, ...]] = []
    for application_id in application_ids:
        tasks += await reader.fetch(sql.TASKS, application_id=application_id, time=time, task_id=task_id, page=PAGE)
    if not tasks:
        return _Found([], 0)
    tasks, more = sorted(tasks)[:PAGE], len(tasks) >= PAGE
    while True:
        order = {task[1]: number for number, task in enumerate(tasks)}
        rows = await reader.fetch(sql.OF_TASKS, task_ids=list(order), most=ENTRIES_MAX)
        if len(rows) < ENTRIES_MAX or len(tasks) == 1:
            break
        tasks, more = tasks[: len(tasks) // 2], True
    rows = sorted((row for row in rows if row[5]), key=lambda row: order[row[4]])
    return _Found(rows, len(tasks), f"{format_time(tasks[-1][0])}_{tasks[-1][1]}" if more else None)


async def _in_gap(reader: Reader, wanted: ReplayQuery) -> _Found:
    """List the held deliveries, then the missed ones, and then the events that have no delivery.

    A replay moves the events of the later parts into the first, so it meets none twice. `after` is "part:place".
    """
    if (gap := reader.gap) is None:
        return _Found([], 0)
    part, _, place = (wanted.after or f"{_HELD}:").partition(":")
    if part == _HELD:
        found, since = await _part(reader, sql.HELD, part, place, _MISSED), first_missed_at(reader.gaps)
        return found._replace(rows=[row for row in found.rows if row[1] >= since])
    if part == _MISSED:
        return await _part(reader, sql.MISSED, part, place, _TASKS)
    found = await _without_delivery(reader, place, max(gap.since, wanted.since))
    return found._replace(rows=[row for row in found.rows if row[1] >= gap.since])


async def _given_up(reader: Reader, wanted: ReplayQuery) -> _Found:
    """List the missed deliveries of ended gaps, and then their events that have no delivery, like `_in_gap`."""
    if not (reader.has_given_up_earlier or any(gap.ended_at for gap in of_closings(reader.gaps))):
        return _Found([], 0)
    part, _, place = (wanted.after or f"{_MISSED}:").partition(":")
    if part == _MISSED:
        return await _part(reader, sql.GIVEN_UP, part, place, _TASKS)
    missed_since = first_missed_at(reader.gaps)
    since = _LONG_AGO if reader.has_given_up_earlier else missed_since
    as_in_gap = reader._replace(viewer=reader.viewer | {"gap_since": missed_since})
    found = await _without_delivery(as_in_gap, place, max(since, wanted.since))
    gap = reader.gap
    return found._replace(rows=[row for row in found.rows if since <= row[1] and (gap is None or row[1] < gap.since)])


async def _part(reader: Reader, statement: Statement, part: str, place: str, next_part: str) -> _Found:
    found = await _deliveries_after(reader, statement, parse_counter(place, "after") if place else 0)
    return found._replace(next=f"{part}:{found.next}" if found.next else f"{next_part}:")


async def _without_delivery(reader: Reader, place: str, since: datetime) -> _Found:
    """Find a page of the last part of a gap, with the tasks of all applications in one order."""
    application_ids: list[str] = []
    while following := await reader.fetch(NEXT_APPLICATION, after=application_ids[-1] if application_ids else ""):
        application_ids.append(following[0][0])
    found = await _tasks_after(reader, application_ids, *(_place(place) if place else (since, "")))
    rows = [row for row in found.rows if row[2] is None]
    return found._replace(rows=rows, next=found.next and f"{_TASKS}:{found.next}")


async def _of_task(reader: Reader, wanted: ReplayQuery) -> _Found:
    """For one task, EARLIER has all that only a replay brings, unless GAP has it. So it includes what was given up."""
    rows = await reader.fetch(sql.OF_TASKS, task_ids=[wanted.task_id], most=ENTRIES_MAX)
    if wanted.source is ReplaySource.ACKNOWLEDGED:
        rows = [row for row in rows if row[3] == "ACKED"]
    else:
        rows = [row for row in rows if _source_of(row, reader.gap) is wanted.source]
    return _Found(rows, len(rows), total=len(rows))


def _source_of(row: tuple[Any, ...], gap: OpenGap | None) -> ReplaySource:
    _, occurred_at, _, state, _, needs_replay, updated_at = row
    if not needs_replay:
        return ReplaySource.SUBSCRIBED
    is_in_gap = gap is not None and (updated_at if state == "DISCARDED" else occurred_at) >= gap.since
    return ReplaySource.GAP if is_in_gap else ReplaySource.EARLIER


def _place(after: str) -> tuple[datetime, str]:
    time, _, task_id = after.partition("_")
    try:
        return parse_time(time, "after").replace(tzinfo=None), parse_id(task_id, "after")
    except InvalidValue:
        raise InvalidValue("after", "must be the `next` of a page of this source") from None
