"""Read-only queries for the commands and the dashboard: single events, the newest events, and table sizes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.error_numbers import TOOK_TOO_LONG
from orbit.mysql.errors import DatabaseError
from orbit.mysql.statement import Statement
from receiver.core.records import event_sql, view_sql
from receiver.core.records.access import NOW, RowReader

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import BoundStatement, Transaction

CALL_TIMEOUT_S: Final = 5.0
MAX_UNINDEXED_ROWS: Final = 10_000
MAX_COUNTED: Final = 1_000_000

# MySQL caches the sizes of tables, so without this, they can be a day old.
_USE_FRESH_STATISTICS: Final = Statement("SET SESSION information_schema_stats_expiry = 0")
_SELECT_SIZES: Final = (
    "SELECT TABLE_NAME, TABLE_ROWS, DATA_LENGTH + INDEX_LENGTH FROM information_schema.TABLES"
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN"
)
_EVENT_TABLES: Final = ("receiver_inbox", "receiver_task_views", "receiver_quarantine")
_TASK_TABLES: Final = (
    "receiver_outbox",
    "receiver_revocations",
    "receiver_bodies",
    "receiver_control",
    "receiver_receipts",
    "receiver_messages",
)
_FLOW_TABLES: Final = ("receiver_results", "receiver_joins", "receiver_members")
SIZES: Final = Statement(f"{_SELECT_SIZES} {_EVENT_TABLES}")
_ALL_SIZES: Final = Statement(f"{_SELECT_SIZES} {_EVENT_TABLES + _TASK_TABLES + _FLOW_TABLES}")


class TooLarge(Exception):
    def __str__(self) -> str:
        return f"the inbox is too large to search it by key; create an index: {event_sql.CREATE_KEY_INDEX}"


class StoredEvent(NamedTuple):
    event_id: str
    event: str
    sha256: str
    applied: bool
    accepted_at: datetime


class View(NamedTuple):
    state: str
    task_version: int
    last_event_id: str
    applied_events: int
    created_at: datetime
    updated_at: datetime
    result: str | None


class Size(NamedTuple):
    """The size of a table, as MySQL estimates it."""

    rows: int
    size_bytes: int


class TableStats(NamedTuple):
    """`now` is the database's time."""

    now: datetime
    sizes: dict[str, Size]


class Queries:
    """Reads the tables of one consumer and queue. All methods raise NotCommitted, and are safe to cancel."""

    def __init__(
        self, lane: Lane | LanePool, *, consumer_name: str, queue_id: str, budget_s: float = CALL_TIMEOUT_S
    ) -> None:
        self._rows = RowReader(lane, {"consumer_name": consumer_name, "queue_id": queue_id}, budget_s)

    async def event(self, event_id: str) -> StoredEvent | None:
        rows = await self._rows.fetch(event_sql.READ, event_ids=[event_id])
        return _parse_event(rows[0]) if rows else None

    async def events(self, event_ids: Sequence[str]) -> list[StoredEvent]:
        """Return the stored events among these ids, oldest first, without their results."""
        return [
            _parse_event(row) for row in await self._rows.fetch(event_sql.WITHOUT_RESULTS, event_ids=list(event_ids))
        ]

    async def view(self, task_id: str) -> View | None:
        rows = await self._rows.fetch(view_sql.READ, task_ids=[task_id])
        return View(*rows[0]) if rows else None

    async def events_with_key(self, key: str) -> list[StoredEvent]:
        """Return the newest events with this key, and perhaps a few whose key has the same checksum.

        Raises TooLarge instead of reading many rows.
        """
        indexed = "by_key" in dict(await self._rows.fetch(event_sql.INDEXES))
        if not indexed and (await self.tables()).sizes["receiver_inbox"].rows > MAX_UNINDEXED_ROWS:
            raise TooLarge
        try:
            rows = await self._rows.fetch(event_sql.IDS_BY_KEY, member=f'"key":{msgspec.json.encode(key).decode()},"')
        except DatabaseError as error:
            if error.errno == TOOK_TOO_LONG:
                raise TooLarge from None
            raise
        return await self.events([event_id for (event_id,) in rows])

    async def newest_ids(self, count: int) -> list[str]:
        """Return the ids of the events that were stored last, newest first."""
        return [event_id for (event_id,) in await self._rows.fetch(event_sql.NEWEST, count=count)]

    async def events_before(self, at: datetime, event_id: str, count: int) -> list[StoredEvent]:
        """Return the `count` events before the position (`at`, `event_id`), newest first."""
        rows = await self._rows.fetch(event_sql.OLDER, at=at, event_id=event_id, count=count)
        return (await self.events([event_id for (event_id,) in rows]))[::-1]

    async def count_stored(self, periods: Sequence[tuple[datetime, datetime]], most: int = MAX_COUNTED) -> list[int]:
        """Count the events that were stored in each period, up to `most`."""
        queries: list[BoundStatement] = [
            (event_sql.COUNT_IN_PERIOD, {**self._rows.scope, "begin": begin, "end": end, "most": most})
            for begin, end in periods
        ]
        answers = await self._rows.lane.read(lambda tx: tx.together(*queries), budget_s=self._rows.budget_s)
        return [int(answer.rows[0][0]) for answer in answers]

    async def time_range(self) -> tuple[datetime | None, datetime | None]:
        """Return when the oldest and the newest event were stored; None without events."""
        ((oldest, newest),) = await self._rows.fetch(event_sql.TIME_RANGE)
        return oldest, newest

    async def tables(self) -> TableStats:
        async def work(tx: Transaction) -> TableStats:
            await tx.execute(_USE_FRESH_STATISTICS)
            ((now,),) = await tx.fetch(NOW)
            sizes = {name: Size(count, int(size_bytes)) for name, count, size_bytes in await tx.fetch(_ALL_SIZES)}
            return TableStats(now, sizes)

        return await self._rows.lane.read(work, budget_s=self._rows.budget_s)


def _parse_event(row: tuple[Any, ...]) -> StoredEvent:
    event_id, event, sha256, applied, accepted_at = row
    return StoredEvent(event_id, event, sha256, bool(applied), accepted_at)
