"""Read both tables page by page in the order of their keys, in a bounded amount of memory.

Each page is a short SELECT without locks, so it delays no receiver. Large events are read one by one. Of the views,
only the digests of the results leave the database.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.mysql.times import LaneTimes
from receiver.checks.rules import Refused, Scope, Stored, View, read_stored
from receiver.quarantine import rows as quarantine

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection
    from types import TracebackType
    from typing import Self

    from orbit.mysql.dsn import DSN
    from orbit.mysql.statement import Parameter

PAGE: Final = 500
LARGE: Final = 16 * 1024
"""Events with more bytes than this are read one by one. So a page has at most 8 MiB."""

_TIMES: Final = LaneTimes(statement_s=60.0)
"""A page with many large events that are not in the memory of the server takes a while."""
_TRIES: Final = 5
_PAUSE_S: Final = 1.0
_NO_SUCH_TABLE: Final = 1146

_KEY: Final = ("consumer_name", "queue_id")
_WHERE: Final = " WHERE consumer_name = %s AND queue_id = %s"
_VIEW: Final = "task_id, task_version, last_event_id, state, SHA2(result, 256), applied_events"

_SCOPES: Final = Statement(
    "SELECT consumer_name, queue_id FROM receiver_inbox GROUP BY consumer_name, queue_id"
    " UNION SELECT consumer_name, queue_id FROM receiver_task_views GROUP BY consumer_name, queue_id"
)
_EVENTS: Final = Statement(
    f"SELECT event_id, IF(LENGTH(event) > {LARGE}, NULL, event), event_sha256, applied FROM receiver_inbox{_WHERE}"  # noqa: S608 - constants
    f" AND event_id > %s ORDER BY event_id LIMIT {PAGE}",
    (*_KEY, "after"),
)
_EVENT: Final = Statement(f"SELECT event FROM receiver_inbox{_WHERE} AND event_id = %s", (*_KEY, "event_id"))  # noqa: S608
_RECORDED: Final = Statement(
    f"SELECT event_id FROM receiver_inbox{_WHERE} AND event_id IN (%s)",  # noqa: S608
    (*_KEY, "event_ids"),
)
_ABOUT: Final = Statement(
    "SELECT event_id, JSON_VALUE(event, '$.key'), JSON_VALUE(event, '$.occurred_at')"  # noqa: S608
    f" FROM receiver_inbox{_WHERE} AND event_id IN (%s) AND JSON_VALID(event)",
    (*_KEY, "event_ids"),
)
_VIEWS: Final = Statement(
    f"SELECT {_VIEW} FROM receiver_task_views{_WHERE} AND task_id IN (%s)",  # noqa: S608
    (*_KEY, "task_ids"),
)
_VIEWS_AFTER: Final = Statement(
    f"SELECT {_VIEW} FROM receiver_task_views{_WHERE} AND task_id > %s ORDER BY task_id LIMIT {PAGE}",  # noqa: S608
    (*_KEY, "after"),
)
# The text of an event has the id of its task exactly in this form, because it is canonical.
_VIEWS_AND_EVENTS: Final = Statement(
    f"SELECT page.*, INSTR(inbox.event, CONCAT('\"task_id\":\"', page.task_id, '\"')) > 0 FROM"  # noqa: S608
    f" (SELECT consumer_name, queue_id, {_VIEW} FROM receiver_task_views{_WHERE} AND task_id IN (%s)) AS page"
    " LEFT JOIN receiver_inbox AS inbox ON inbox.consumer_name = page.consumer_name"
    " AND inbox.queue_id = page.queue_id AND inbox.event_id = page.last_event_id",
    (*_KEY, "task_ids"),
)
_SIZE: Final = Statement(
    "SELECT CAST(COALESCE(SUM(TABLE_ROWS), 0) AS UNSIGNED) FROM information_schema.TABLES"
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN ('receiver_inbox', 'receiver_task_views')"
)


class Reader:
    """Reads both tables. With `task_id`, only the rows of this task are returned.

    `events` and `views` count the rows that were read. `progress` is called with the number of new ones. All methods
    raise NotCommitted, after a few tries if the failure can pass. Safe to cancel.
    """

    def __init__(self, dsn: DSN, *, task_id: str | None = None) -> None:
        self._lane = Lane(dsn, _TIMES, name="receiver-verify", only_reads=True)
        self._task_id = task_id
        self.progress: Callable[[int], object] = lambda _: None
        self.events = 0
        self.views = 0

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._lane.close()

    async def size(self) -> int:
        """Return the approximate number of rows in both tables."""
        ((rows,),) = await self._fetch(_SIZE)
        return int(rows)

    async def scopes(self) -> list[Scope]:
        """Return the consumer names and queues that have rows, also if these are only refused events."""
        rows = [*await self._fetch(_SCOPES), *await self._fetch_refused(quarantine.SCOPES)]
        return list(dict.fromkeys(Scope(*row) for row in rows))

    async def refused(self, scope: Scope) -> list[Refused]:
        """Return the events of the quarantine that wait for a person."""
        return [Refused(*row) for row in await self._fetch_refused(quarantine.OPEN_IDS, **scope._asdict())]

    async def each_event(self, scope: Scope, *, again: bool = False) -> AsyncIterator[list[Stored]]:
        """Read the inbox. Events that are stored meanwhile may be missing. With `again`, the rows do not count."""
        after: str | None = ""
        while after is not None:
            rows = await self._fetch(_EVENTS, **scope._asdict(), after=after)
            yield self._wanted([read_stored(scope, *row) for row in rows if row[1] is not None])
            for event_id, _, sha256, applied in (row for row in rows if row[1] is None):
                for (text,) in await self._fetch(_EVENT, **scope._asdict(), event_id=event_id):
                    yield self._wanted([read_stored(scope, event_id, text, sha256, applied)])
            after = rows[-1][0] if len(rows) == PAGE else None
            if not again:
                self.events += len(rows)
                self.progress(len(rows))

    async def views_of(self, scope: Scope, task_ids: Collection[str]) -> dict[str, View]:
        """Return the views of these tasks."""
        if not task_ids:
            return {}
        rows = await self._fetch(_VIEWS, **scope._asdict(), task_ids=list(task_ids))
        return {row[0]: View(*row) for row in rows}

    async def views_after(self, scope: Scope, task_id: str, *, again: bool = False) -> tuple[list[View], str | None]:
        """Return a page of views, and the task after which the next page begins, or None.

        With `again`, the rows do not count.
        """
        views = [View(*row) for row in await self._fetch(_VIEWS_AFTER, **scope._asdict(), after=task_id)]
        if not again:
            self.views += len(views)
            self.progress(len(views))
        after = views[-1].task_id if len(views) == PAGE else None
        return [view for view in views if self._task_id in {None, view.task_id}], after

    async def views_with_event(self, scope: Scope, task_ids: Collection[str]) -> list[tuple[View, bool | None]]:
        """Return these views, each with whether its last event is one of this task. None: the inbox does not have it.

        Both tables are seen in one state.
        """
        if not task_ids:
            return []
        rows = await self._fetch(_VIEWS_AND_EVENTS, **scope._asdict(), task_ids=list(task_ids))
        return [(View(*row[2:-1]), None if row[-1] is None else bool(row[-1])) for row in rows]

    async def recorded(self, scope: Scope, event_ids: Collection[str]) -> set[str]:
        """Return those of these events that are in the inbox."""
        if not event_ids:
            return set()
        return {row[0] for row in await self._fetch(_RECORDED, **scope._asdict(), event_ids=list(event_ids))}

    async def about(self, scope: Scope, event_ids: Collection[str]) -> dict[str, tuple[str | None, str | None]]:
        """Return `key` and `occurred_at` of stored events."""
        if not event_ids:
            return {}
        rows = await self._fetch(_ABOUT, **scope._asdict(), event_ids=list(event_ids))
        return {event_id: (key, occurred_at) for event_id, key, occurred_at in rows}

    def _wanted(self, chunk: list[Stored]) -> list[Stored]:
        if self._task_id is None:
            return chunk
        return [one for one in chunk if one.content is not None and one.content.task_id == self._task_id]

    async def _fetch_refused(self, statement: Statement, **parameters: Parameter) -> list[tuple[Any, ...]]:
        """Ask the quarantine. Before `receiver migrate`, an old receiver has none."""
        try:
            return await self._fetch(statement, **parameters)
        except NotCommitted as error:
            if error.errno != _NO_SUCH_TABLE:
                raise
            return []

    async def _fetch(self, statement: Statement, **parameters: Parameter) -> list[tuple[Any, ...]]:
        tries = 0
        while True:
            try:
                return await self._lane.read(lambda tx: tx.fetch(statement, parameters), budget_s=_TIMES.statement_s)
            except NotCommitted as error:
                tries += 1
                if tries == _TRIES or not error.kind.passes:
                    raise
            await asyncio.sleep(_PAUSE_S)
