"""Several callers on few connections."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.errors import Kind, NotCommitted, Stage
from orbit.mysql.lane import Lane, Tally
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from tests.support.database.lanes import (
    BUDGET_S,
    COUNT,
    INSERT,
    PATIENCE_S,
    PATIENT,
    Gate,
    LaneDatabase,
    closing,
    holding,
    inserting,
    later,
    settled,
)
from tests.support.processes.waiting import until
from toxiproxy import MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.mysql.transaction import Transaction

pytestmark = pytest.mark.older_mysql


@pytest.fixture
async def pool(lane_db: LaneDatabase) -> AsyncIterator[LanePool]:
    made = LanePool(lane_db.dsn, 2, PATIENT, name="test")
    yield made
    await made.close()


def in_use(gate: Gate) -> Callable[[Transaction], Awaitable[None]]:
    """A transaction that changes nothing and stays open until the gate opens."""

    async def work(transaction: Transaction) -> None:
        await transaction.fetch(COUNT)
        await gate.stop()

    return work


async def test_no_more_calls_run_at_once_than_there_are_lanes(pool: LanePool, lane_db: LaneDatabase) -> None:
    running = most = started = 0
    together = asyncio.Event()

    async def work(transaction: Transaction) -> None:
        nonlocal running, most, started
        running += 1
        started += 1
        most = max(most, running)
        name = str(started)
        if running == 2:
            together.set()
        # The first waits for a second: without lanes for both it would wait for ever.
        await together.wait()
        await transaction.execute(INSERT, {"id": name})
        running -= 1

    await asyncio.gather(*(pool.run(work, budget_s=BUDGET_S) for _ in range(12)))
    assert most == 2
    assert len(await lane_db.ids()) == 12
    assert pool.tally == Tally(committed=12, opened=2)


async def test_lanes_are_given_in_the_order_of_asking(pool: LanePool) -> None:
    gates = [Gate(), Gate()]
    order: list[int] = []
    held = [asyncio.create_task(pool.run(in_use(gate), budget_s=BUDGET_S)) for gate in gates]
    for gate in gates:
        await gate.reached()

    async def note(number: int) -> None:
        async def work(transaction: Transaction) -> None:
            order.append(number)
            await transaction.fetch(COUNT)

        await pool.run(work, budget_s=BUDGET_S)

    waiting = []
    for number in range(5):
        waiting.append(asyncio.create_task(note(number)))
        await asyncio.sleep(0)
    gates[0].open()
    for task in waiting:
        await settled(task)
    gates[1].open()
    for task in held:
        await settled(task)
    assert order == [0, 1, 2, 3, 4]


async def test_waiting_for_a_lane_counts_against_the_budget(pool: LanePool) -> None:
    gates = [Gate(), Gate()]
    held = [asyncio.create_task(pool.run(in_use(gate), budget_s=BUDGET_S)) for gate in gates]
    for gate in gates:
        await gate.reached()
    with pytest.raises(NotCommitted, match="no lane was free in time") as caught:
        await pool.run(inserting("a"), budget_s=0.05)
    assert (caught.value.kind, caught.value.stage) == (Kind.RETRY, Stage.OPENING)
    for gate, task in zip(gates, held, strict=True):
        gate.open()
        await settled(task)
    await pool.run(inserting("a"), budget_s=BUDGET_S)


async def test_the_time_waited_for_a_lane_is_gone_from_the_budget(
    lane_db: LaneDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    budgets: list[float] = []
    run, second = Lane.run, inserting("a")

    async def noting(lane: Lane, work: Callable[[Transaction], Awaitable[object]], *, budget_s: float) -> object:
        if work is second:
            budgets.append(budget_s)
        return await run(lane, work, budget_s=budget_s)

    monkeypatch.setattr(Lane, "run", noting)
    clock, gate = asyncio.get_running_loop().time, Gate()
    async with closing(LanePool(lane_db.dsn, 1, PATIENT, name="test")) as pool:
        held = asyncio.create_task(pool.run(in_use(gate), budget_s=BUDGET_S))
        await gate.reached()
        waiting = asyncio.create_task(pool.run(second, budget_s=BUDGET_S))
        await asyncio.sleep(0)
        asked_at = clock()
        await until(lambda: clock() > asked_at)
        waited_s = clock() - asked_at
        gate.open()
        await settled(held)
        await settled(waiting)
    assert budgets[0] <= BUDGET_S - waited_s


async def test_a_cancelled_wait_leaves_its_turn_to_the_next(pool: LanePool, lane_db: LaneDatabase) -> None:
    gates = [Gate(), Gate()]
    held = [asyncio.create_task(pool.run(in_use(gate), budget_s=BUDGET_S)) for gate in gates]
    for gate in gates:
        await gate.reached()
    impatient = asyncio.create_task(pool.run(inserting("never"), budget_s=BUDGET_S))
    await asyncio.sleep(0)
    patient = asyncio.create_task(pool.run(inserting("a"), budget_s=BUDGET_S))
    await asyncio.sleep(0)
    impatient.cancel()
    with pytest.raises(asyncio.CancelledError):
        await settled(impatient)
    for gate, task in zip(gates, held, strict=True):
        gate.open()
        await settled(task)
    await settled(patient)
    assert await lane_db.ids() == ["a"]


async def test_run_again_repeats_what_lost_its_connection_or_a_race(pool: LanePool, lane_db: LaneDatabase) -> None:
    await lane_db.sql("INSERT INTO t (id) VALUES ('hot')")
    other, gate, attempts = lane_db.lane(), Gate(), 0
    held = asyncio.create_task(other.run(holding("hot", gate), budget_s=BUDGET_S))
    await gate.reached()

    async def work(transaction: Transaction) -> int:
        nonlocal attempts
        attempts += 1
        await transaction.execute(INSERT, {"id": "a"})
        if attempts == 1:
            await lane_db.kill(transaction.connection_id)
            await lane_db.gone(transaction.connection_id)
        if attempts == 3:
            gate.open()
            await settled(held)
        await transaction.fetch(Statement("SELECT v FROM t WHERE id = 'hot' FOR UPDATE NOWAIT"))
        return attempts

    assert await pool.run_again(work, budget_s=PATIENCE_S) == 3
    assert await lane_db.ids() == ["a", "hot"]
    assert (pool.tally.not_committed, pool.tally.committed) == (2, 1)


async def test_run_again_does_not_repeat_what_will_fail_again(pool: LanePool) -> None:
    attempts = 0

    async def work(transaction: Transaction) -> None:
        nonlocal attempts
        attempts += 1
        await transaction.execute(INSERT, {"id": "x" * 65})

    with pytest.raises(NotCommitted) as caught:
        await pool.run_again(work, budget_s=BUDGET_S)
    assert (caught.value.errno, caught.value.kind) == (1406, Kind.DATA)
    assert attempts == 1


async def test_run_again_gives_up_inside_its_budget(
    pool: LanePool, lane_db: LaneDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts = 0

    async def work(transaction: Transaction) -> None:
        nonlocal attempts
        attempts += 1
        await transaction.execute(INSERT, {"id": "a"})
        await lane_db.kill(transaction.connection_id)
        await lane_db.gone(transaction.connection_id)
        if attempts == 2:
            later(monkeypatch, BUDGET_S)
        await transaction.execute(INSERT, {"id": "b"})

    with pytest.raises(NotCommitted) as caught:
        await pool.run_again(work, budget_s=BUDGET_S)
    assert caught.value.kind in {Kind.RECONNECT, Kind.RETRY}
    assert attempts == 2
    assert await lane_db.ids() == []


async def test_a_closed_pool_closes_lanes_as_they_come_back(lane_db: LaneDatabase) -> None:
    gate = Gate()
    ids: list[int] = []

    async def work(transaction: Transaction) -> tuple[int, ...] | None:
        ids.append(transaction.connection_id)
        await gate.stop()
        return await transaction.fetch_one(COUNT)

    async with closing(LanePool(lane_db.dsn, 2, PATIENT, name="test")) as pool:
        task = asyncio.create_task(pool.read(work, budget_s=BUDGET_S))
        await gate.reached()
        await pool.close()
        with pytest.raises(RuntimeError, match="the pool is closed"):
            await pool.run(inserting("a"), budget_s=BUDGET_S)
        gate.open()
        assert await settled(task) == (0,)
        await lane_db.gone(ids[0])


async def test_a_cancelled_close_leaves_no_connection_open(pool: LanePool, lane_db: LaneDatabase) -> None:
    async def connection_id(transaction: Transaction) -> int:
        await transaction.fetch(COUNT)
        return transaction.connection_id

    calls = [pool.run, pool.run, pool.read, pool.read]
    ids = await asyncio.gather(*(call(connection_id, budget_s=BUDGET_S) for call in calls))
    assert len(set(ids)) == len(calls)

    closer = asyncio.create_task(pool.close())
    await asyncio.sleep(0)  # it now waits for the first connection's end
    closer.cancel()
    with pytest.raises(asyncio.CancelledError):
        await closer
    for one in ids:
        await lane_db.gone(one)


async def test_a_pool_has_at_least_one_lane(lane_db: LaneDatabase) -> None:
    with pytest.raises(ValueError, match="at least one lane"):
        LanePool(lane_db.dsn, 0, name="test")


async def test_a_read_takes_one_round_trip_and_can_write_nothing(pool: LanePool, lane_db: LaneDatabase) -> None:
    async def look(transaction: Transaction) -> object:
        return await transaction.fetch(COUNT)

    async with (
        MySQLProxy(*lane_db.dsn.hosts[0]) as proxy,
        LanePool(lane_db.dsn.with_host("127.0.0.1", proxy.port), 1, PATIENT, name="test") as counted,
    ):
        await counted.read(look, budget_s=BUDGET_S)
        before = proxy.round_trips(1)
        assert await counted.read(look, budget_s=BUDGET_S) == [(0,)]
        assert proxy.round_trips(1) == before + 1

    with pytest.raises(NotCommitted) as caught:
        await pool.read(inserting("a"), budget_s=BUDGET_S)
    assert caught.value.errno == 1792
    assert await lane_db.ids() == []
    assert await pool.read(look, budget_s=BUDGET_S) == [(0,)]
