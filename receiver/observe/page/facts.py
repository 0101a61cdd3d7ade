"""Read what the pages show. The database and Orbit are asked rarely, however many people look."""

from __future__ import annotations

import asyncio
import time
from datetime import timedelta
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.page.share import uninterrupted
from orbit.runtime.recent import Recent
from orbit.sdk import OrbitError
from receiver.flows.reading import FlowReader
from receiver.observe.backlog import Backlog, read_backlog
from receiver.observe.survey import Signs, read_signs
from receiver.observe.waiting import count_reviews
from receiver.quarantine.rows import Quarantine
from receiver.records.outbox.rows import Outbox
from receiver.records.queries import Queries, TooLarge

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.observe.monitor import Monitor
    from receiver.quarantine.rows import QuarantineEntry
    from receiver.records.queries import StoredEvent, Tables
    from receiver.settings import ConsumeSettings

ANSWER_S: Final = 2.0
"""The database and Orbit must answer within this time."""
FIND_S: Final = 4.0
"""Everything about one id must be found within this time."""
DATABASE_EVERY_S: Final = 4.0
ORBIT_EVERY_S: Final = 10.0
EVENTS: Final = 12
REFUSED: Final = 20
"""At most this many events of the quarantine are shown."""
PERIOD: Final = timedelta(minutes=15)
PERIODS: Final = 96
COUNTING_S: Final = 0.5
"""The time that one request may spend on counting events for the chart. The next request counts the remaining periods.
"""
RECOUNT_S: Final = 30.0
SETTLED: Final = timedelta(minutes=1)
"""This long after a period has ended, its count is final, because no transaction lasts as long."""

T = TypeVar("T")


class Stored(NamedTuple):
    """What the page shows from the database.

    `events` are the newest ones, or None if the inbox is too large to search without an index.

    `refused` are events of the quarantine that wait for a person, or None if there is no quarantine.
    """

    tables: Tables
    events: list[StoredEvent] | None
    oldest: datetime | None
    day: Day | None
    refused: list[QuarantineEntry] | None
    signs: Signs


class Day(NamedTuple):
    """The number of events stored in each quarter of an hour, for 24 hours. A count is None until it is known."""

    begin: datetime
    counts: list[int | None]


class _Lanes(LanePool):
    """A page does not rest while it has a connection or a lock, for which the storing of events may be waiting."""

    async def run(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        async with uninterrupted():
            return await super().run(work, budget_s=budget_s)

    async def read(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        async with uninterrupted():
            return await super().read(work, budget_s=budget_s)


class Facts:
    """Reads and caches what the pages show of the receiver, its database and Orbit.

    `queries` reads without a cache, and `lanes` are the pages' connections.
    """

    def __init__(self, settings: ConsumeSettings, client: OrbitClient, monitor: Monitor) -> None:
        self.settings = settings
        self.monitor = monitor
        self._client = client
        # The page has its own connections, so that its visitors take none from the storing of events, unless the
        # receiver's total is limited.
        self.lanes = _Lanes(settings.dsn, 2, name="receiver-page", hosts=monitor.hosts, allowance=settings.allowance)
        self.queries = Queries(self.lanes, **settings.scope, budget_s=ANSWER_S)
        self.quarantine = Quarantine(self.lanes, **settings.scope)
        self.outbox = Outbox(self.lanes, settings.credentials.queue_id, budget_s=ANSWER_S)
        self.flows = FlowReader(self.lanes, settings.credentials.queue_id, budget_s=ANSWER_S)
        self._counted: dict[datetime, int] = {}
        self._partial: set[datetime] = set()  # periods that could still get events when they were counted
        self._recount_at = 0.0
        self._stored = Recent(self._ask_database, every_s=DATABASE_EVERY_S)
        self._backlog = Recent(self._ask_orbit, every_s=ORBIT_EVERY_S)
        self.reviews = Recent(lambda: count_reviews(client, ANSWER_S), every_s=ORBIT_EVERY_S)

    async def close(self) -> None:
        """Cancel the running queries and requests, and close the connections."""
        await self._stored.close()
        await self._backlog.close()
        await self.reviews.close()
        await self.lanes.close()

    async def read(self) -> tuple[dict[str, str | None], Stored | str, Backlog | str]:
        """Return the checks, and what the database and Orbit say, or why they do not answer. Safe to cancel."""
        return await asyncio.gather(self.monitor.checks(), self._stored.get(), self._backlog.get())

    async def _ask_orbit(self) -> Backlog | str:
        return await answer_of(read_backlog(self._client, self.settings.subscription_id, self.quarantine))

    async def _ask_database(self) -> Stored | str:
        stored = await answer_of(self._read_tables())
        if isinstance(stored, str) or not stored.tables.indexed:
            return stored
        return stored._replace(day=await self._day(stored.tables.now))

    async def _read_tables(self) -> Stored | str:
        tables = await self.queries.tables()
        if "receiver_inbox" not in tables.sizes:
            return "the table receiver_inbox does not exist"
        refused = await self.quarantine.list_open(REFUSED) if "receiver_quarantine" in tables.sizes else None
        signs = await read_signs(self.lanes, self.settings, ANSWER_S)
        try:
            if tables.searchable:
                events = await self.queries.older(tables.now + PERIOD, "", EVENTS)
                oldest, _ = await self.queries.times()
                return Stored(tables, events, oldest, None, refused, signs)
        except TooLarge:
            pass  # more rows than MySQL has estimated
        return Stored(tables, None, None, None, refused, signs)

    async def _day(self, now: datetime) -> Day:
        """Count the events of the last day. A period is counted now and then, and a last time when it is over."""
        current = now.replace(minute=now.minute // 15 * 15, second=0, microsecond=0)
        begins = [current - place * PERIOD for place in range(PERIODS)]
        clock = time.monotonic
        if clock() >= self._recount_at:
            self._counted = {begin: n for begin, n in self._counted.items() if begin not in self._partial}
            self._partial.clear()
            self._recount_at = clock() + RECOUNT_S
        missing = [begin for begin in begins if begin not in self._counted]
        half, stop, batch = clock() + COUNTING_S / 2, clock() + COUNTING_S, 1
        # With few events, many periods are counted at a time.
        while missing and clock() < stop:
            asked, missing = missing[:batch], missing[batch:]
            try:
                counts = await self.queries.stored([(begin, begin + PERIOD) for begin in asked])
            except (DatabaseError, TooLarge):
                break
            self._counted |= dict(zip(asked, counts, strict=True))
            self._partial |= {begin for begin in asked if now <= begin + PERIOD + SETTLED}
            batch *= 2 if clock() < half else 1
        self._counted = {begin: count for begin, count in self._counted.items() if begin >= begins[-1]}
        return Day(begins[-1], [self._counted.get(begin) for begin in reversed(begins)])


async def answer_of(asking: Awaitable[T], within_s: float | None = None) -> T | str:
    """Return what the database or Orbit says, or why there is no answer."""
    try:
        async with asyncio.timeout(within_s or ANSWER_S):
            return await asking
    except (DatabaseError, OrbitError) as error:
        return str(error)
    except TimeoutError:
        return f"no answer within {within_s or ANSWER_S:.0f} s"
