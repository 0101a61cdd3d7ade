"""A database with one small table, lanes that use it, and a separate connection to check it."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import pytest

from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.mysql.times import LaneTimes
from tests.support.database import admin
from tests.support.processes.waiting import eventually
from tests.support.timeouts import timing_out
from toxiproxy import MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
    from contextlib import AbstractAsyncContextManager

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.limits import Limits
    from orbit.sandbox import MySQLServer

T = TypeVar("T")
Closable = TypeVar("Closable", Lane, LanePool)

PRIVILEGES = ("SELECT", "INSERT", "UPDATE", "DELETE", "CREATE", "DROP", "ALTER", "INDEX", "EXECUTE")
TABLE = "CREATE TABLE t (id VARCHAR(64) COLLATE utf8mb4_0900_bin PRIMARY KEY, v INT NOT NULL DEFAULT 0) ENGINE=InnoDB"
INSERT = Statement("INSERT INTO t (id) VALUES (%s)", ("id",))
BUMP = Statement("UPDATE t SET v = v + 1 WHERE id = %s", ("id",))
COUNT = Statement("SELECT COUNT(*) FROM t")
PATIENCE_S = 15.0
"""How long a test waits for something that must happen. It never takes that long if everything works."""
PATIENT = LaneTimes(connect_s=18, statement_s=35, commit_s=25, cleanup_s=12, row_lock_s=20, metadata_lock_s=20)
"""Limits that no healthy step misses. Their lengths differ, so that a test can name the one that it ends."""
BUDGET_S = 90.0
"""Longer than each of these limits, which it would otherwise cut short."""


def inserting(*ids: str) -> Callable[[Transaction], Awaitable[None]]:
    """Return work that inserts these rows, with one statement each."""

    async def work(transaction: Transaction) -> None:
        for row in ids:
            await transaction.execute(INSERT, {"id": row})

    return work


def stopping_at(gate: Gate) -> Callable[[Transaction], Awaitable[None]]:
    """Return work that only waits at this gate."""

    async def work(_: Transaction) -> None:
        await gate.stop()

    return work


def holding(row: str, gate: Gate) -> Callable[[Transaction], Awaitable[None]]:
    """Return work that changes this row and keeps its lock until the gate opens."""

    async def work(transaction: Transaction) -> None:
        await transaction.execute(BUMP, {"id": row})
        await gate.stop()

    return work


class Gate:
    """Stops the work of a lane at one place, and lets the test wait until it is there."""

    def __init__(self) -> None:
        self._reached = asyncio.Event()
        self._opened = asyncio.Event()

    async def stop(self) -> None:
        """Called by the work."""
        self._reached.set()
        await self._opened.wait()

    async def reached(self) -> None:
        """Wait until the work has reached the gate."""
        async with asyncio.timeout(PATIENCE_S):
            await self._reached.wait()

    def open(self) -> None:
        """Let the work continue."""
        self._opened.set()


class LaneDatabase:
    """One database. Lanes made here are closed with it."""

    def __init__(self, dsn: DSN, admin: DSN, stack: AsyncExitStack) -> None:
        self.dsn = dsn
        self.admin = admin
        self._stack = stack

    def lane(self, times: LaneTimes = PATIENT, *, dsn: DSN | None = None) -> Lane:
        """A lane on this database, or on another DSN."""
        lane = Lane(dsn or self.dsn, times)
        self._stack.push_async_callback(lane.close)
        return lane

    async def sql(self, text: str, *values: Any) -> list[tuple[Any, ...]]:
        """Run a statement as the administrator on a separate connection, commit it, and return its rows."""
        return await admin.sql(self.admin, text, *values)

    async def ids(self) -> list[str]:
        """The rows that another connection sees."""
        return [row[0] for row in await self.sql("SELECT id FROM t ORDER BY id")]

    async def kill(self, connection_id: int, *, what: str = "CONNECTION") -> None:
        """KILL CONNECTION or KILL QUERY."""
        await self.sql(f"KILL {what} {connection_id:d}")

    async def waits_for_lock(self, connection_id: int) -> None:
        """Return as soon as this session waits for a row lock."""
        await eventually(
            lambda: self.sql(
                "SELECT 1 FROM performance_schema.data_lock_waits w JOIN performance_schema.threads t"
                " ON t.thread_id = w.requesting_thread_id WHERE t.processlist_id = %s",
                connection_id,
            )
        )

    async def gone(self, connection_id: int) -> None:
        """Return as soon as the server has ended this session and its transaction."""
        await eventually(
            lambda: self.sql("SELECT 1 FROM performance_schema.processlist WHERE id = %s", connection_id),
            lambda rows: not rows,
        )


@asynccontextmanager
async def closing(one: Closable) -> AsyncIterator[Closable]:
    """Always close a lane or a pool. If it stayed open, a later test would get the warning."""
    try:
        yield one
    finally:
        await one.close()


def stuck(seconds: float) -> AbstractAsyncContextManager[None]:
    """End the limit of this length as soon as it runs, for an operation that cannot succeed."""
    now = asyncio.Event()
    now.set()
    return timing_out(seconds, after=now)


def later(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Put the loop's clock forward for the rest of the test, for code that compares it with a deadline."""
    loop = asyncio.get_running_loop()
    clock = loop.time
    monkeypatch.setattr(loop, "time", lambda: clock() + seconds)


@contextmanager
def hurried(limits: Limits, seconds: float) -> Iterator[None]:
    """Give the transactions that a node begins inside a short budget. Use it only for calls that cannot succeed."""
    before = limits.transaction_s
    object.__setattr__(limits, "transaction_s", seconds)
    try:
        yield
    finally:
        object.__setattr__(limits, "transaction_s", before)


async def undone(pool: LanePool, work: Callable[[Transaction], Awaitable[T]]) -> T:
    """Run `work` in a transaction of a pool and roll it back, for statements that lock or write."""
    async with pool._writers.acquire(PATIENCE_S) as (lane, left_s):
        return await lane.read(work, budget_s=left_s)


async def until(condition: Callable[[], bool]) -> None:
    """Return as soon as `condition` holds; TimeoutError after PATIENCE_S."""
    async with asyncio.timeout(PATIENCE_S):
        while not condition():
            await asyncio.sleep(0.005)


async def settled(task: asyncio.Task[T]) -> T:
    """Return the result of a task that must end soon, or raise its exception."""
    done, _ = await asyncio.wait({task}, timeout=PATIENCE_S)
    if not done:
        task.cancel()
        raise AssertionError("the task hangs")
    return task.result()


@asynccontextmanager
async def lane_database(server: MySQLServer) -> AsyncIterator[LaneDatabase]:
    """Make a database with the table, and drop it at the end."""
    database = await asyncio.to_thread(server.create_database, "lane")
    async with AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.to_thread, server.drop_database, database)
        lane_db = LaneDatabase(
            await asyncio.to_thread(server.create_account, database, PRIVILEGES), database.admin, stack
        )
        await lane_db.sql(TABLE)
        yield lane_db


@asynccontextmanager
async def proxied_lane(lane_db: LaneDatabase, times: LaneTimes = PATIENT) -> AsyncIterator[tuple[MySQLProxy, Lane]]:
    """A fault proxy before the database's server and a lane through it."""
    async with MySQLProxy(*lane_db.dsn.hosts[0]) as proxy:
        lane = lane_db.lane(times, dsn=lane_db.dsn.with_host("127.0.0.1", proxy.port))
        yield proxy, lane
        await lane.close()


@pytest.fixture
async def lane_db(mysql: MySQLServer) -> AsyncIterator[LaneDatabase]:
    """A database with the small table, for one test."""
    async with lane_database(mysql) as made:
        yield made
