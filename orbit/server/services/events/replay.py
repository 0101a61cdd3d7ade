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
from orbit.server.decide.gap import OpenGap, open_gap
from orbit.server.records import replay as sql
from orbit.server.records.gaps import read_gaps
from orbit.server.records.retention import NEXT_APPLICATION
from orbit.server.services.access import require
from orbit.server.services.events.subscriptions import load
from orbit.server.services.responses import fitting

if TYPE_CHECKING:
    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

PAGE: Final = 1000
ENTRIES_MAX: Final = 10_000
"""More than one task can have, and few enough for one answer."""
_HELD: Final = "held"
_MISSED: Final = "missed"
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
    gap: OpenGap | None

    async def fetch(self, statement: Statement, **given: Any) -> list[tuple[Any, ...]]:
        values = self.viewer | given
        return await self.tx.fetch(statement, {name: values[name] for name in statement.names})


async def list_page(platform: Platform, caller: Caller, subscription_id: str, wanted: ReplayQuery) -> ReplayPage:
    """List events, those of each task in the order of versions. Raises ApiError and InvalidValue. Safe to cancel."""
    if wanted.source is ReplaySource.EARLIER:
        require(caller, Permission.TASKS_READ)
    finders = {ReplaySource.EARLIER: _earlier, ReplaySource.GAP: _in_gap}
    find = _of_task if wanted.task_id else finders.get(wanted.source, _delivered)

    async def work(tx: Transaction) -> ReplayPage:
        reader = await open_reader(platform, tx, caller, subscription_id)
        found = await find(reader, wanted)
        ((removed_until,),) = await reader.fetch(sql.REMOVED_UNTIL)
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
    gap = open_gap(await read_gaps(tx, subscription_id))
    viewer = {
        "gap_since": gap and gap.since,
        "subscription_id": subscription_id,
        "queue_id": caller.queue_id,
        "event_types": [event_type.value for event_type in subscription.event_types],
        # No task's application equals NULL.
        "application_id": caller.application_id if Permission.TASKS_READ.value in caller.permissions else None,
    }
    return Reader(tx, viewer, platform.limits.transaction_s, gap)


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
    time, task_id = (wanted.since, "") if wanted.after is None else _place(wanted.after)
    time = max(time, _LONG_AGO)
    total = None if task_id else (await reader.fetch(sql.COUNT_TASKS, time=time))[0][0]
    return (await _tasks_after(reader, reader.viewer["application_id"], time, task_id))._replace(total=total)


async def _tasks_after(reader: Reader, application_id: str, time: datetime, task_id: str) -> _Found:
    """Find the events that only a replay brings, for the next page of an application's tasks."""
    tasks = await reader.fetch(sql.TASKS, application_id=application_id, time=time, task_id=task_id, page=PAGE)
    if not tasks:
        return _Found([], 0)
    more = len(tasks) == PAGE
    while True:
        order = {task[1]: number for number, task in enumerate(tasks)}
        rows = await reader.fetch(sql.OF_TASKS, task_ids=list(order), most=ENTRIES_MAX)
        if len(rows) < ENTRIES_MAX or len(tasks) == 1:
            break
        tasks, more = tasks[: len(tasks) // 2], True
    rows = sorted((row for row in rows if row[5]), key=lambda row: order[row[4]])
    return _Found(rows, len(tasks), f"{format_time(tasks[-1][0])}_{tasks[-1][1]}" if more else None)


async def _in_gap(reader: Reader, wanted: ReplayQuery) -> _Found:
    """List the held deliveries, then the missed ones, and then each application's events that have no delivery.

    A replay moves the events of the later parts into the first, so it meets none twice. `after` is "part:place".
    """
    if reader.gap is None:
        return _Found([], 0)
    part, _, place = (wanted.after or f"{_HELD}:").partition(":")
    if part in {_HELD, _MISSED}:
        statement = sql.HELD if part == _HELD else sql.MISSED
        found = await _deliveries_after(reader, statement, parse_counter(place, "after") if place else 0)
    else:
        start = _place(place) if place else (max(reader.gap.since, wanted.since), "")
        found = await _tasks_after(reader, parse_id(part, "after"), *start)
        found = found._replace(rows=[row for row in found.rows if row[2] is None and row[1] >= reader.gap.since])
    if found.next:
        return found._replace(next=f"{part}:{found.next}")
    if part == _HELD:
        return found._replace(next=f"{_MISSED}:")
    following = await reader.fetch(NEXT_APPLICATION, after="" if part == _MISSED else part)
    return found._replace(next=f"{following[0][0]}:" if following else None)


async def _of_task(reader: Reader, wanted: ReplayQuery) -> _Found:
    rows = await reader.fetch(sql.OF_TASKS, task_ids=[wanted.task_id], most=ENTRIES_MAX)
    if wanted.source is ReplaySource.ACKNOWLEDGED:
        rows = [row for row in rows if row[3] == "ACKED"]
    elif wanted.source is ReplaySource.GAP:
        rows = [row for row in rows if row[5] and reader.gap and (row[2] or row[1] >= reader.gap.since)]
    else:
        rows = [row for row in rows if bool(row[5]) == (wanted.source is ReplaySource.EARLIER)]
    return _Found(rows, len(rows), total=len(rows))


def _place(after: str) -> tuple[datetime, str]:
    time, _, task_id = after.partition("_")
    try:
        return parse_time(time, "after").replace(tzinfo=None), parse_id(task_id, "after")
    except InvalidValue:
        raise InvalidValue("after", "must be the `next` of a page of this source") from None
