"""Lanes that share a number of connections."""

import asyncio

import pytest

from orbit.mysql.allowance import Allowance
from orbit.mysql.errors import Kind, NotCommitted
from orbit.mysql.lane import Lane
from tests.support.database.lanes import BUDGET_S, INSERT, PATIENT, Gate, inserting, settled

pytestmark = pytest.mark.older_mysql


@pytest.fixture
def lanes_of(lane_db):
    made = []

    def lanes_of(count, allowance):
        made.extend(Lane(lane_db.dsn, PATIENT, allowance=allowance) for _ in range(count))
        return made

    yield lanes_of
    for lane in made:
        lane.discard()


async def test_lanes_take_turns_with_the_connections(lane_db, lanes_of):
    lanes, connected = lanes_of(6, Allowance(2)), []

    async def write(number, lane):
        async def work(transaction):
            await transaction.execute(INSERT, {"id": str(number)})
            connected.append(sum(one.connected for one in lanes))

        await lane.run(work, budget_s=BUDGET_S)

    await asyncio.gather(*(write(*one) for one in enumerate(lanes)))
    assert (max(connected), len(await lane_db.ids())) == (2, 6)


async def test_a_connection_in_use_is_never_taken_and_a_wait_that_ends_keeps_no_place(lane_db, lanes_of):
    (first, second), gate = lanes_of(2, Allowance(1)), Gate()

    async def work(transaction):
        await transaction.execute(INSERT, {"id": "a"})
        await gate.stop()

    held = asyncio.create_task(first.run(work, budget_s=BUDGET_S))
    await gate.reached()
    with pytest.raises(NotCommitted) as caught:
        await second.run(inserting("late"), budget_s=0.05)
    assert caught.value.kind is Kind.RETRY
    cancelled = asyncio.create_task(second.run(inserting("never"), budget_s=BUDGET_S))
    await asyncio.sleep(0)
    cancelled.cancel()
    await asyncio.wait([cancelled])
    gate.open()
    await settled(held)
    await second.run(inserting("b"), budget_s=BUDGET_S)
    assert (await lane_db.ids(), first.connected) == (["a", "b"], False)


async def test_an_unused_connection_makes_room_if_the_account_has_no_more(lane_db, lanes_of):
    await lane_db.sql("ALTER USER %s@'%%' WITH MAX_USER_CONNECTIONS 1", lane_db.dsn.user)
    try:
        for name, lane in zip("ab", lanes_of(2, Allowance()), strict=True):
            await lane.run(inserting(name), budget_s=BUDGET_S)
    finally:
        await lane_db.sql("ALTER USER %s@'%%' WITH MAX_USER_CONNECTIONS 0", lane_db.dsn.user)
    assert await lane_db.ids() == ["a", "b"]
