"""Read the inbox and the views page by page, in the order of their keys and in a bounded amount of memory.

Each page is a short SELECT without locks, so it delays no receiver. For a view, MySQL returns only the digest of its
result, which is enough to compare it with an event.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.lane import Lane
from orbit.mysql.times import LaneTimes
from receiver.core.inbox.statements import SELECT_MANY
from receiver.core.records import event_sql, quarantine, view_sql
from receiver.core.records.access import RowReader
from receiver.core.records.event_sql import SELECT_SCOPES
from receiver.core.records.quarantine import QuarantinedIds
from receiver.core.records.queries import SIZES
from receiver.core.repair.verify.rules import InboxRow, Scope, View, parse_inbox_row

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection
    from typing import Self

    from orbit.mysql.allowance import Allowance
    from orbit.mysql.dsn import DSN

PAGE_SIZE: Final = 500
LARGE_EVENT_BYTES: Final = 16 * 1024
"""Events with more bytes than this are read one by one. So a page has at most 8 MiB."""

_TIMES: Final = LaneTimes(statement_s=60.0)
"""The time limit is long, because a page with many large events is slow if the server must read it from disk."""
_TRIES: Final = 5


class TableReader:
    """Reads the inbox and the views. With `task_id`, only the rows of this task are returned.

    `events_read` and `views_read` count the rows that were read, and `progress` is called with each increase. All
    methods raise NotCommitted for a failure of the database, after a few tries if it is temporary. Safe to cancel.
    """

    def __init__(self, dsn: DSN, *, task_id: str | None = None, allowance: Allowance | None = None) -> None:
        self._lane = Lane(dsn, _TIMES, name="receiver-verify", only_reads=True, allowance=allowance)
        self._task_id = task_id
        self.progress: Callable[[int], object] = lambda _: None
        self.events_read = 0
        self.views_read = 0

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._lane.close()

    async def estimate_rows(self) -> int:
        """Return the approximate number of rows in the inbox, the views and the quarantine together."""
        return sum(rows or 0 for _, rows, _ in await self._rows().fetch(SIZES))

    async def scopes(self) -> list[Scope]:
        """Return the consumer names and queues that have rows, also if these are only refused events."""
        fetch = self._rows().fetch
        rows = [*await fetch(SELECT_SCOPES), *await fetch(view_sql.SCOPES), *await fetch(quarantine.SCOPES)]
        return list(dict.fromkeys(Scope(*row) for row in rows))

    async def open_refusals(self, scope: Scope) -> list[QuarantinedIds]:
        return [QuarantinedIds(*row) for row in await self._rows(scope).fetch(quarantine.OPEN_IDS)]

    async def event_pages(self, scope: Scope, *, again: bool = False) -> AsyncIterator[list[InboxRow]]:
        """Yield the inbox page by page.

        Events that are stored meanwhile may be missing. With `again`, for a second pass, the rows are not counted in
        `events_read` and `progress`.
        """
        inbox = self._rows(scope)
        if self._task_id is not None:
            pages = inbox.pages(event_sql.TASK_PAGE, PAGE_SIZE, large=LARGE_EVENT_BYTES, task_id=self._task_id)
        else:
            pages = inbox.pages(event_sql.SMALL_PAGE, PAGE_SIZE, large=LARGE_EVENT_BYTES)
        async for rows in pages:
            small_rows, large_event_ids = [], []
            for event_id, text, sha256, applied in rows:
                if text is None:  # the page leaves out the text of a large event
                    large_event_ids.append(event_id)
                else:
                    small_rows.append(parse_inbox_row(scope, event_id, text, sha256, applied))
            yield self._filter_by_task(small_rows)
            for large_event_id in large_event_ids:
                for event_id, text, sha256, applied, _ in await inbox.fetch(event_sql.READ, event_ids=[large_event_id]):
                    yield self._filter_by_task([parse_inbox_row(scope, event_id, text, sha256, applied)])
            if not again:
                self.events_read += len(rows)
                self.progress(len(rows))

    async def views_of(self, scope: Scope, task_ids: Collection[str]) -> dict[str, View]:
        return {row[0]: View(*row) for row in await self._rows(scope).fetch(view_sql.DIGESTS, task_ids=list(task_ids))}

    async def view_pages(self, scope: Scope, *, again: bool = False) -> AsyncIterator[list[View]]:
        if self._task_id is not None:
            yield list((await self.views_of(scope, [self._task_id])).values())
            return
        async for rows in self._rows(scope).pages(view_sql.PAGE, PAGE_SIZE):
            if not again:
                self.views_read += len(rows)
                self.progress(len(rows))
            yield [View(*row) for row in rows]

    async def views_with_event(self, scope: Scope, task_ids: Collection[str]) -> list[tuple[View, bool | None]]:
        """Return the views of these tasks, each with whether its last event belongs to the same task.

        That value is None if the inbox does not have the event. One SELECT reads both tables, so it sees one snapshot.
        """
        rows = await self._rows(scope).fetch(view_sql.WITH_EVENTS, task_ids=list(task_ids))
        return [(View(*columns), None if same_task is None else bool(same_task)) for *columns, same_task in rows]

    async def stored_event_ids(self, scope: Scope, event_ids: Collection[str]) -> set[str]:
        return {row[0] for row in await self._rows(scope).fetch(SELECT_MANY, event_ids=list(event_ids))}

    async def keys_and_times(
        self, scope: Scope, event_ids: Collection[str]
    ) -> dict[str, tuple[str | None, str | None]]:
        rows = await self._rows(scope).fetch(event_sql.KEYS_AND_TIMES, event_ids=list(event_ids))
        return {event_id: (key, occurred_at) for event_id, key, occurred_at in rows}

    def _filter_by_task(self, rows: list[InboxRow]) -> list[InboxRow]:
        if self._task_id is None:
            return rows
        # A row has no `content` if its text is damaged, so that its task is unknown.
        return [row for row in rows if row.content is not None and row.content.task_id == self._task_id]

    def _rows(self, scope: Scope | None = None) -> RowReader:
        return RowReader(self._lane, scope._asdict() if scope else {}, _TIMES.statement_s, _TRIES)
