"""The receiver's database for tests: tables made by `init`, separate stores, and a connection to check the rows."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.mysql.times import DEFAULT_TIMES, LaneTimes
from orbit.runtime import lease_clock
from receiver.handler.call import Handler
from receiver.inbox.queue import InboxQueue
from receiver.inbox.store import Store
from receiver.setup.install import init
from receiver.setup.probe import Probe
from tests.support.database import admin
from tests.support.database.reused import ReusedDatabase, install
from tests.support.processes.waiting import DEADLINE_S, eventually
from tests.support.receiver.company import STRANGER, InCompany
from tests.support.wire.events import QUEUE

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.sandbox import MySQLServer
    from tests.support.database.servers import ReceiverDSNs

NAME = "task-result-view"

PATIENT = LaneTimes(connect_s=30, statement_s=30, commit_s=30, cleanup_s=30, row_lock_s=25)
"""For tests in which a lock wait or a connection must last, however long the machine stalls."""

_WAITING = """
    SELECT COUNT(DISTINCT waits.REQUESTING_ENGINE_TRANSACTION_ID) AS waiting
    FROM performance_schema.data_lock_waits AS waits
    JOIN performance_schema.data_locks AS locks ON locks.ENGINE_LOCK_ID = waits.REQUESTING_ENGINE_LOCK_ID
    WHERE locks.OBJECT_SCHEMA = DATABASE()
"""


class Queue(InboxQueue):
    """A queue whose events have more time than any test waits."""

    async def apply(self, event):
        return await super().apply(event, deadline=lease_clock.now() + 3600)


class Bench:
    """One receiver database with its tables. At the end, it closes everything that was opened through it.

    `kind` is the class of its stores: `Store`, or one that adds another event to each transaction.
    """

    def __init__(self, dsns: ReceiverDSNs, stack: AsyncExitStack) -> None:
        self.dsns = dsns
        self.kind: type[Store] = Store
        self._stack = stack

    def lane(self, dsn: DSN | None = None, *, times: LaneTimes = DEFAULT_TIMES, name: str = "test") -> Lane:
        """A lane of the run-time account, or of `dsn`."""
        lane = Lane(dsn or self.dsns.run, times, name=name)
        self._stack.push_async_callback(lane.close)
        return lane

    def store(
        self,
        *,
        consumer_name: str = NAME,
        queue_id: str = QUEUE,
        dsn: DSN | None = None,
        times: LaneTimes = DEFAULT_TIMES,
    ) -> Store:
        """A new store with its own connections."""
        return self.kind(self.lane(dsn, times=times), consumer_name=consumer_name, queue_id=queue_id)

    def queue(self, handler=None, *, dsn: DSN | None = None, times: LaneTimes = DEFAULT_TIMES, **options: Any) -> Queue:
        """A new queue with its store and its own connections."""
        lanes = LanePool(dsn or self.dsns.run, 4, times, name="test")
        self._stack.push_async_callback(lanes.close)
        on_result = None if handler is None else Handler(handler)
        queue = Queue(Store(lanes, consumer_name=NAME, queue_id=QUEUE, on_result=on_result), lanes.size, **options)
        self._stack.push_async_exit(queue)
        return queue

    def probe(self, *, dsn: DSN | None = None, times: LaneTimes = DEFAULT_TIMES) -> Probe:
        """A new probe with its own connection."""
        return Probe(self.lane(dsn, times=times), consumer_name=NAME, queue_id=QUEUE)

    async def sql(self, text: str, *values: Any) -> list[dict[str, Any]]:
        """Run a statement as the administrator on a separate connection, commit it, and return its rows."""
        return await admin.named_rows(self.dsns.admin, text, *values)

    async def inbox(self) -> list[dict[str, Any]]:
        """All inbox rows that another connection sees, sorted by event id."""
        return await self._rows("receiver_inbox", "event_id")

    async def views(self) -> list[dict[str, Any]]:
        """All views that another connection sees, sorted by task id."""
        return await self._rows("receiver_task_views", "task_id")

    async def _rows(self, table: str, identity: str) -> list[dict[str, Any]]:
        order = f"consumer_name, queue_id, {identity}"
        return await self.sql(f"SELECT * FROM {table} WHERE consumer_name <> %s ORDER BY {order}", STRANGER)

    async def view(self) -> dict[str, Any]:
        """The only view."""
        (view,) = await self.views()
        return view

    @asynccontextmanager
    async def locked_views(self) -> AsyncIterator[None]:
        """Another session locks the rows of all views until the context ends."""
        lane = self.lane(self.dsns.admin, name="locker")
        held, release = asyncio.Event(), asyncio.Event()

        async def hold(transaction: Transaction) -> None:
            await transaction.fetch(Statement("SELECT task_id FROM receiver_task_views FOR UPDATE"))
            held.set()
            await release.wait()

        async with asyncio.TaskGroup() as group:
            group.create_task(lane.read(hold, budget_s=4 * DEADLINE_S))
            await asyncio.wait_for(held.wait(), DEADLINE_S)
            try:
                yield
            finally:
                release.set()

    async def until_waiting(self, count: int) -> None:
        """Wait until `count` transactions of this database wait for a row lock."""
        await eventually(self.waiting, lambda waiting: waiting >= count)

    async def waiting(self) -> int:
        """The number of transactions of this database that wait for a row lock."""
        count: int = (await self.sql(_WAITING))[0]["waiting"]
        return count

    async def applied_flags(self) -> dict[str, int]:
        """The column `applied` of all inbox rows, by event id."""
        return {row["event_id"]: row["applied"] for row in await self.inbox()}


@asynccontextmanager
async def bench(dsns: ReceiverDSNs) -> AsyncIterator[Bench]:
    """Create the tables with the account that may only CREATE."""
    assert await init(dsns.init) == 0
    async with AsyncExitStack() as stack:
        yield Bench(dsns, stack)


@pytest.fixture(scope="session")
def reused_database() -> ReusedDatabase:
    return ReusedDatabase()


@pytest.fixture
def installed_dsns(
    request: pytest.FixtureRequest, receiver_server: MySQLServer, reused_database: ReusedDatabase
) -> Iterator[ReceiverDSNs]:
    """The accounts of a database with empty tables. It is a new one if the test also uses `receiver_dsns`."""
    # Reuse rests on counters of MySQL, so it is not for seekdb.
    if "receiver_dsns" in request.fixturenames or request.config.getoption("--seekdb"):
        yield install(request.getfixturevalue("receiver_dsns"))
    else:
        with reused_database.lent(receiver_server) as dsns:
            yield dsns


@pytest.fixture
async def receiver(installed_dsns: ReceiverDSNs) -> AsyncIterator[Bench]:
    """A receiver's database with its tables, for one test."""
    async with AsyncExitStack() as stack:
        yield Bench(installed_dsns, stack)


@pytest.fixture(params=[Store, InCompany], ids=["alone", "grouped"])
def every_path(receiver: Bench, request: pytest.FixtureRequest) -> None:
    """Run the test for both ways to store an event: alone, and together with others."""
    receiver.kind = request.param
