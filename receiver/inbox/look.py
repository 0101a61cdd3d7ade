"""Read-only queries for people: single rows, the newest events, and the sizes of the tables.

The tables have no index by time, because the receiver needs none. Without one, the newest and oldest events can only be
found by reading everything. So the server ends these queries after two seconds, and `TooLarge` says what to do. What is
asked again and again, for a page, is only asked if there is the index, or if there are few rows: see `Tables`.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from sqlalchemy import bindparam, case, func, literal_column, or_, select

from orbit.mysql.errors import DatabaseError
from orbit.mysql.statement import Statement, compile_statement, same
from receiver.inbox.schema import receiver_inbox, receiver_task_views

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Asked, Transaction

CALL_S: Final = 5.0
INDEX: Final = "CREATE INDEX by_time ON receiver_inbox (consumer_name, queue_id, accepted_at)"
FEW: Final = 10_000
"""So many rows can be searched at any time without an index."""

# Members are sorted, so an event's key comes before its labels and its result. Unlike MySQL's JSON functions, this
# reads only the beginning of a large event, and cannot fail an INSERT.
_KEY_HASH: Final = """CRC32(SUBSTRING_INDEX(SUBSTRING({0}, LOCATE(_utf8mb4'"key":', {0}), 270), _utf8mb4'","', 1))"""
KEY_INDEX: Final = f"CREATE INDEX by_key ON receiver_inbox (({_KEY_HASH.format('event')}))"
KEYED: Final = Statement(
    "SELECT /*+ MAX_EXECUTION_TIME(2000) INDEX(receiver_inbox by_key) */ event_id FROM receiver_inbox"  # noqa: S608
    f" WHERE consumer_name = %s AND queue_id = %s AND {_KEY_HASH.format('event')} = {_KEY_HASH.format('%s')}"
    " ORDER BY accepted_at DESC LIMIT 200",
    ("consumer_name", "queue_id", "member", "member"),
)
"""Find the newest events that may have a key."""
_HAS_KEY_INDEX: Final = Statement(
    "SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'receiver_inbox'"
    " AND INDEX_NAME = 'by_key' AND IS_VISIBLE = 'YES'"
)

_BY_TIME: Final = "consumer_name,queue_id,accepted_at,"
_TOOK_TOO_LONG: Final = 3024
_LIMITED: Final = "/*+ MAX_EXECUTION_TIME(2000) */"
_SCOPE: Final = ("consumer_name", "queue_id")
_I: Final = receiver_inbox.c
_V: Final = receiver_task_views.c

_EVENT: Final = compile_statement(
    select(_I.event_id, _I.event, _I.event_sha256, _I.applied, _I.accepted_at).where(
        same(receiver_inbox, *_SCOPE, "event_id")
    )
)
# For MySQL, a text with a number that does not fit into a double is not JSON.
_WITHOUT_RESULT: Final = case(
    (func.json_valid(_I.event) == literal_column("1"), func.json_remove(_I.event, literal_column("'$.result'"))),
    else_=_I.event.collate("utf8mb4_bin"),
)
_EVENTS: Final = compile_statement(
    select(_I.event_id, _WITHOUT_RESULT, _I.event_sha256, _I.applied, _I.accepted_at)
    .where(same(receiver_inbox, *_SCOPE), _I.event_id.in_(bindparam("event_ids", expanding=True)))
    .order_by(_I.accepted_at, _I.event_id)
)
_VIEW: Final = compile_statement(
    select(
        _V.state, _V.task_version, _V.last_event_id, _V.applied_events, _V.created_at, _V.updated_at, _V.result
    ).where(same(receiver_task_views, *_SCOPE, "task_id"))
)
_NEWEST: Final = compile_statement(
    select(_I.event_id)
    .prefix_with(_LIMITED)
    .where(same(receiver_inbox, *_SCOPE))
    .order_by(_I.accepted_at.desc())
    .limit(bindparam("count"))
)
OLDER: Final = compile_statement(
    select(_I.event_id)
    .prefix_with(_LIMITED)
    .where(
        same(receiver_inbox, *_SCOPE),
        _I.accepted_at <= bindparam("at"),
        or_(_I.accepted_at < bindparam("at"), _I.event_id < bindparam("event_id")),
    )
    .order_by(_I.accepted_at.desc(), _I.event_id.desc())
    .limit(bindparam("count"))
)
"""Find the ids of the events before a position, newest first."""
STORED: Final = Statement(
    "SELECT /*+ MAX_EXECUTION_TIME(2000) */ COUNT(*) FROM (SELECT 1 FROM receiver_inbox"
    " WHERE consumer_name = %s AND queue_id = %s AND accepted_at >= %s AND accepted_at < %s LIMIT 1000000) AS found",
    ("consumer_name", "queue_id", "begin", "end"),
)
"""Count the events of a period. With the index by time, it reads only its entries, and at most a million of them."""
_NOW: Final = Statement("SELECT UTC_TIMESTAMP(6)")
_INDEXES: Final = Statement(
    "SELECT GROUP_CONCAT(COLUMN_NAME ORDER BY SEQ_IN_INDEX) FROM information_schema.STATISTICS"
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'receiver_inbox' AND IS_VISIBLE = 'YES' GROUP BY INDEX_NAME"
)
_TIMES: Final = compile_statement(
    select(func.min(_I.accepted_at), func.max(_I.accepted_at))
    .prefix_with(_LIMITED)
    .where(same(receiver_inbox, *_SCOPE))
)
# Otherwise, the numbers can be a day old.
_FRESH: Final = Statement("SET SESSION information_schema_stats_expiry = 0")
_SIZES: Final = Statement(
    "SELECT TABLE_NAME, TABLE_ROWS, DATA_LENGTH + INDEX_LENGTH FROM information_schema.TABLES"
    " WHERE TABLE_SCHEMA = DATABASE()"
    " AND TABLE_NAME IN ('receiver_inbox', 'receiver_task_views', 'receiver_quarantine')"
)


class TooLarge(Exception):
    """The inbox has too many rows to find events by time without an index. The message has the statement for it."""

    def __str__(self) -> str:
        return f"the inbox is too large to search it by time; create an index: {INDEX}"


class StoredEvent(NamedTuple):
    """A row of the inbox. `event` is the text of the event."""

    event_id: str
    event: str
    sha256: str
    applied: bool
    accepted_at: datetime


class View(NamedTuple):
    """A row of the views, without its key."""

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


class Tables(NamedTuple):
    """What is known about the tables without reading their rows. `now` is the time of the database."""

    now: datetime
    sizes: dict[str, Size]
    indexed: bool

    @property
    def searchable(self) -> bool:
        """Whether events can be found by time without much work."""
        return self.indexed or self.sizes["receiver_inbox"].rows <= FEW


class Look:
    """Reads the tables of one consumer and queue. All methods raise NotCommitted, and are safe to cancel."""

    def __init__(self, lane: Lane | LanePool, *, consumer_name: str, queue_id: str, budget_s: float = CALL_S) -> None:
        self._lane = lane
        self._budget_s = budget_s
        self._scope = {"consumer_name": consumer_name, "queue_id": queue_id}

    async def event(self, event_id: str) -> StoredEvent | None:
        """Return an event with its result, or None if the inbox does not have it."""
        found = await self._fetch(_EVENT, event_id=event_id)
        return _stored(found[0]) if found else None

    async def events(self, event_ids: Sequence[str]) -> list[StoredEvent]:
        """Return those of the events that the inbox has, oldest first. Results are left out if MySQL can read them."""
        return [_stored(row) for row in await self._fetch(_EVENTS, event_ids=list(event_ids))] if event_ids else []

    async def view(self, task_id: str) -> View | None:
        """Return the view of a task, or None if there is none."""
        found = await self._fetch(_VIEW, task_id=task_id)
        return View(*found[0]) if found else None

    async def keyed(self, key: str) -> list[StoredEvent]:
        """Return the events with a key, and perhaps a few others. Raises TooLarge instead of reading many rows."""
        indexed = await self._lane.read(lambda tx: tx.fetch(_HAS_KEY_INDEX), budget_s=self._budget_s)
        if not indexed and (await self.sizes())["receiver_inbox"].rows > FEW:
            raise TooLarge
        found = await self._search(KEYED, member=f'"key":{msgspec.json.encode(key).decode()},"')
        return await self.events([event_id for (event_id,) in found])

    async def newest(self, count: int) -> list[str]:
        """Return the ids of the events that were stored last, newest first. Raises TooLarge."""
        return [event_id for (event_id,) in await self._search(_NEWEST, count=count)]

    async def older(self, at: datetime, event_id: str, count: int) -> list[StoredEvent]:
        """Return the events that were stored last before this position, newest first. Raises TooLarge."""
        found = await self._search(OLDER, at=at, event_id=event_id, count=count)
        return (await self.events([event_id for (event_id,) in found]))[::-1]

    async def stored(self, periods: Sequence[tuple[datetime, datetime]]) -> list[int]:
        """Count the events that were stored in each period, up to a million. Raises TooLarge."""
        asked: list[Asked] = [(STORED, {**self._scope, "begin": begin, "end": end}) for begin, end in periods]
        with _too_large():
            answers = await self._lane.read(lambda tx: tx.together(*asked), budget_s=self._budget_s)
        return [int(answer.rows[0][0]) for answer in answers]

    async def times(self) -> tuple[datetime | None, datetime | None]:
        """Return when the oldest and the newest event were stored; None without events. Raises TooLarge."""
        ((oldest, newest),) = await self._search(_TIMES)
        return oldest, newest

    async def sizes(self) -> dict[str, Size]:
        """Return the size of each table."""
        return (await self.tables()).sizes

    async def tables(self) -> Tables:
        """Return what is known about the tables without reading their rows."""

        async def work(tx: Transaction) -> Tables:
            await tx.execute(_FRESH)
            ((now,),) = await tx.fetch(_NOW)
            sizes = {name: Size(count, int(size_bytes)) for name, count, size_bytes in await tx.fetch(_SIZES)}
            indexes = [f"{columns}," for (columns,) in await tx.fetch(_INDEXES) if columns]
            return Tables(now, sizes, any(one.startswith(_BY_TIME) for one in indexes))

        return await self._lane.read(work, budget_s=self._budget_s)

    async def _search(self, statement: Statement, **parameters: Any) -> list[tuple[Any, ...]]:
        with _too_large():
            return await self._fetch(statement, **parameters)

    async def _fetch(self, statement: Statement, **parameters: Any) -> list[tuple[Any, ...]]:
        return await self._lane.read(
            lambda tx: tx.fetch(statement, {**self._scope, **parameters}), budget_s=self._budget_s
        )


@contextmanager
def _too_large() -> Iterator[None]:
    """Raise TooLarge if the server has ended a query because of its time."""
    try:
        yield
    except DatabaseError as error:
        if error.errno == _TOOK_TOO_LONG:
            raise TooLarge from None
        raise


def _stored(row: tuple[Any, ...]) -> StoredEvent:
    event_id, event, sha256, applied, accepted_at = row
    return StoredEvent(event_id, event, sha256, bool(applied), accepted_at)
