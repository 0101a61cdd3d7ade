"""Read and cache the data for the page "Results".

That page refreshes itself. With the cache, the load on the database and Orbit does not grow with its visitors.
"""

from __future__ import annotations

import asyncio
import time
from datetime import timedelta
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from orbit.mysql.errors import DatabaseError
from orbit.runtime.recent import CachedValue
from orbit.sdk import OrbitError
from receiver.core.observe.backlog import Backlog, read_backlog
from receiver.core.observe.task_counts import count_reviews
from receiver.core.observe.unanswered import Unanswered
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.outbox.rows import Outbox, OutboxSummary
from receiver.core.records.queries import Queries
from receiver.dashboard.tabs import read_tabs
from receiver.flows.reading import FlowOverview, FlowReader

if TYPE_CHECKING:
    from collections.abc import Awaitable
    from datetime import datetime

    from receiver.core.observe.monitor import Monitor
    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.core.records.queries import StoredEvent, TableStats
    from receiver.dashboard.request import Connections

QUERY_TIMEOUT_S: Final = 2.0
"""The database and Orbit must answer within this time."""
DATABASE_EVERY_S: Final = 4.0
ORBIT_EVERY_S: Final = 10.0
MAX_EVENTS_SHOWN: Final = 12
MAX_REFUSED_SHOWN: Final = 20
"""At most this many events of the quarantine are shown."""
PERIOD: Final = timedelta(minutes=15)
PERIODS_PER_DAY: Final = 96
COUNTING_BUDGET_S: Final = 0.5
"""The time that one request may spend on counting events for the chart. The next request counts the remaining periods.
"""
RECOUNT_S: Final = 30.0
"""How often a period that can still get events is counted again."""
FINAL_AFTER: Final = timedelta(minutes=1)
"""This long after a period has ended, its count is final, because no transaction lasts as long."""

T = TypeVar("T")


class DatabaseSnapshot(NamedTuple):
    """What the page shows from the database.

    `events` are the newest stored events, and `oldest` is when the oldest one was stored. `refused` are the events that
    wait for an operator in the quarantine. `day` is the data of the chart, which is added last.
    """

    tables: TableStats
    events: list[StoredEvent]
    oldest: datetime | None
    day: DayCounts | None
    refused: list[QuarantineEntry]
    outbox: OutboxSummary | None
    flows: FlowOverview | None


class DayCounts(NamedTuple):
    """The number of events stored in each quarter of an hour, for 24 hours. A count is None until it is known."""

    begin: datetime
    counts: list[int | None]


class PageData:
    """Reads and caches what the pages show of the database and Orbit. Only a running receiver has a `monitor`."""

    def __init__(self, connections: Connections, monitor: Monitor | None = None) -> None:
        settings, client, lanes, *_ = connections
        self.settings = settings
        self.monitor = monitor
        self._client, self._lookup_error = client, connections.lookup_error
        self.queries = Queries(lanes, **settings.scope, budget_s=QUERY_TIMEOUT_S)
        self.quarantine = Quarantine(lanes, **settings.scope)
        self.outbox = Outbox(lanes, settings.credentials.queue_id, budget_s=QUERY_TIMEOUT_S)
        self.flows = FlowReader(lanes, settings.credentials.queue_id, budget_s=QUERY_TIMEOUT_S)
        self._counts_by_period: dict[datetime, int] = {}
        self._open_periods: set[datetime] = set()  # periods that could still get events when they were counted
        self._recount_at = 0.0
        self._snapshot = CachedValue(self._read_snapshot, every_s=DATABASE_EVERY_S)
        self._backlog = CachedValue(self._read_backlog, every_s=ORBIT_EVERY_S)
        self.reviews = CachedValue(lambda: count_reviews(client, QUERY_TIMEOUT_S), every_s=ORBIT_EVERY_S)
        self.tabs = CachedValue(lambda: read_tabs(connections), every_s=ORBIT_EVERY_S)

    async def aclose(self) -> None:
        """Cancel the running queries and requests."""
        await self._snapshot.close()
        await self._backlog.close()
        await self.reviews.close()
        await self.tabs.close()

    async def read(self) -> tuple[dict[str, str | None], DatabaseSnapshot | Unanswered, Backlog | Unanswered]:
        """Return the readiness checks, the database's snapshot and the backlog. Safe to cancel."""
        return await asyncio.gather(self._read_checks(), self._snapshot.get(), self._backlog.get())

    async def _read_checks(self) -> dict[str, str | None]:
        return {} if self.monitor is None else await self.monitor.checks()

    async def _read_backlog(self) -> Backlog | Unanswered:
        if self._lookup_error is not None:
            return Unanswered(str(self._lookup_error))
        return await result_or_unanswered(read_backlog(self._client, self.settings.subscription_id, self.quarantine))

    async def _read_snapshot(self) -> DatabaseSnapshot | Unanswered:
        snapshot = await result_or_unanswered(self._read_tables())
        if isinstance(snapshot, Unanswered):
            return snapshot
        return snapshot._replace(day=await self._count_day(snapshot.tables.now))

    async def _read_tables(self) -> DatabaseSnapshot:
        """Read the snapshot without `day`. `_read_snapshot` adds that, and counting has a time budget of its own."""
        tables = await self.queries.tables()
        refused = await self.quarantine.list_open(MAX_REFUSED_SHOWN)
        # The events before a time in the future are the newest ones.
        events = await self.queries.events_before(tables.now + PERIOD, "", MAX_EVENTS_SHOWN)
        oldest, _ = await self.queries.time_range()
        outbox, flows = await self.outbox.summary(), await self.flows.overview()
        return DatabaseSnapshot(tables, events, oldest, day=None, refused=refused, outbox=outbox, flows=flows)

    async def _count_day(self, now: datetime) -> DayCounts:
        """Count the events of the last day for the chart, by period.

        Counts are cached. That of a period which can still get events is dropped every RECOUNT_S, until it is final.
        The periods without a count are counted newest first, until the budget is used up or a query fails. The rest
        stay None, and are left to the next call.
        """
        current = now.replace(minute=now.minute // 15 * 15, second=0, microsecond=0)
        period_starts = [current - index * PERIOD for index in range(PERIODS_PER_DAY)]
        clock = time.monotonic
        if clock() >= self._recount_at:
            self._counts_by_period = {
                begin: count for begin, count in self._counts_by_period.items() if begin not in self._open_periods
            }
            self._open_periods.clear()
            self._recount_at = clock() + RECOUNT_S
        missing = [begin for begin in period_starts if begin not in self._counts_by_period]
        halfway, deadline, batch_size = clock() + COUNTING_BUDGET_S / 2, clock() + COUNTING_BUDGET_S, 1
        # The time of a query is not known in advance. So start with one period, and double the number of periods per
        # query during the first half of the budget.
        while missing and clock() < deadline:
            batch_starts, missing = missing[:batch_size], missing[batch_size:]
            try:
                counts = await self.queries.count_stored([(begin, begin + PERIOD) for begin in batch_starts])
            except DatabaseError:
                break
            self._counts_by_period |= dict(zip(batch_starts, counts, strict=True))
            self._open_periods |= {begin for begin in batch_starts if now <= begin + PERIOD + FINAL_AFTER}
            batch_size *= 2 if clock() < halfway else 1
        self._counts_by_period = {
            begin: count for begin, count in self._counts_by_period.items() if begin >= period_starts[-1]
        }
        return DayCounts(period_starts[-1], [self._counts_by_period.get(begin) for begin in reversed(period_starts)])


async def result_or_unanswered(query: Awaitable[T]) -> T | Unanswered:
    """Return the result of a query to the database or Orbit, or the reason why it has failed."""
    try:
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            return await query
    except (DatabaseError, OrbitError) as error:
        return Unanswered(str(error))
    except TimeoutError:
        return Unanswered(f"no answer within {QUERY_TIMEOUT_S:.0f} s")
