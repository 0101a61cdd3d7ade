"""What one process concludes from the fence. tests/faults/database/test_fence.py loads dumps under real receivers."""

import asyncio

import pytest

from orbit.mysql.statement import Statement
from receiver.core.restore import fence as module
from receiver.core.restore.fence import Fence
from receiver.core.setup.admission import Refusal
from tests.support.processes.waiting import DEADLINE_S, eventually

TABLE = "0_receiver_fence"
OWN_ROW = "WHERE consumer_name <> ''"
LOWER = f"UPDATE {TABLE} SET raised_at = raised_at - INTERVAL 1 HOUR {OWN_ROW}"
RESTORES = {"lower": LOWER, "no row": f"DELETE FROM {TABLE} {OWN_ROW}", "no table": f"RENAME TABLE {TABLE} TO away"}


class Halted(Exception):
    pass


def halt():
    raise Halted


async def started(history, **options):
    fence = Fence(history.settings.scope, has_handler=history.settings.handler is not None, **options)
    await fence.resume(history.lanes)
    return fence


@pytest.fixture
async def fence(history):
    await history.with_handler()
    return await started(history)


async def write(history, begin):
    """Commit an order in a transaction that begins with this check."""

    async def work(transaction):
        begin(transaction)
        await transaction.execute(Statement("INSERT INTO orders (task_id, state) VALUES (LEFT(UUID(), 8), '')"))

    await history.lanes.run(work, budget_s=DEADLINE_S)


async def row(history):
    (found,) = await history.sql(f"SELECT raised_at, paused FROM {TABLE} {OWN_ROW}")
    return found


@pytest.mark.parametrize("restore", RESTORES)
async def test_a_restore_rolls_back_a_write(history, fence, restore):
    await history.sql(RESTORES[restore])
    with pytest.raises(Refusal):
        await write(history, fence.require)
    assert (await history.orders(), fence.went_back) == ({}, True)


async def test_a_check_refuses_before_any_work(history, fence):
    async def work(transaction):
        await fence.check(transaction)
        pytest.fail("the work has begun")

    await history.sql(LOWER)
    with pytest.raises(Refusal):
        await history.lanes.read(work, budget_s=DEADLINE_S)


async def test_a_known_restore_refuses_before_any_work(history, fence):
    async def work(transaction):
        fence.require(transaction)
        pytest.fail("the work has begun")

    await history.sql(LOWER)
    with pytest.raises(Refusal):
        await fence.advance(history.lanes)
    with pytest.raises(Refusal):
        await history.lanes.read(work, budget_s=DEADLINE_S)


async def test_a_dump_from_before_the_last_advance_is_noticed(history, fence):
    dumped = await row(history)
    await fence.advance(history.lanes)
    await history.sql(f"UPDATE {TABLE} SET raised_at = %s {OWN_ROW}", dumped["raised_at"])
    with pytest.raises(Refusal):
        await write(history, fence.require)


async def test_a_restore_is_not_hidden_by_an_advance(history, fence):
    await history.sql(LOWER)
    with pytest.raises(Refusal):
        await fence.advance(history.lanes)
    assert (await row(history))["paused"]


@pytest.mark.parametrize("restore", ["lower", "no row"])
async def test_another_start_ends_the_pause(history, fence, restore):
    await history.sql(RESTORES[restore])
    with pytest.raises(Refusal):
        await fence.advance(history.lanes)
    await started(history)
    await fence.advance(history.lanes)
    await write(history, fence.require)
    assert len(await history.orders()) == 1


async def test_marks_that_differ_pause_a_receiver_whose_own_row_is_good(history, fence):
    await history.sql("UPDATE zzz_receiver_fence SET raised_at = '2020-01-01'")
    with pytest.raises(Refusal):
        await fence.advance(history.lanes)
    with pytest.raises(Refusal):
        await started(history)
    assert (await row(history))["paused"]


async def test_receivers_that_raise_the_marks_at_once_keep_them_equal(history):
    async def run(name):
        fence = Fence(history.scope | {"consumer_name": name})
        await fence.resume(history.lanes)
        for _ in range(20):
            await fence.advance(history.lanes)

    await asyncio.gather(*map(run, "abcd"))
    assert (await module.fence.TABLES.read(history.lanes)).agree


async def test_a_repair_under_a_name_that_has_never_started_notices_a_restore(history, fence):
    repair = await Fence.joined(history.lanes, history.scope | {"consumer_name": "renamed"})
    await write(history, repair.require)
    await history.sql(f"UPDATE {TABLE} SET raised_at = '2020-01-01'")
    with pytest.raises(Refusal):
        await write(history, repair.require)
    assert len(await history.orders()) == 1


async def test_a_pause_outlasts_a_missing_state_table(history, fence):
    await history.sql(LOWER)
    await history.sql("RENAME TABLE receiver_state TO away")
    with pytest.raises(Refusal):
        await fence.advance(history.lanes)
    await history.sql("RENAME TABLE away TO receiver_state")
    await started(history)
    await fence.advance(history.lanes)
    assert not fence.went_back


async def test_a_loss_after_a_complete_check_pauses(history, fence):
    fence.note_complete()
    with pytest.raises(Refusal):
        await fence.check_loss(history.lanes)
    assert (await row(history))["paused"]


async def test_a_loss_from_before_the_start_does_not_pause(history, fence):
    await fence.check_loss(history.lanes)
    assert not fence.went_back


async def test_without_a_handler_a_restore_stops_no_write(history):
    fence = await started(history)
    await history.with_handler()  # only for its table
    await history.sql(LOWER)
    await write(history, fence.require)
    await fence.advance(history.lanes)
    assert (len(await history.orders()), fence.went_back, (await row(history))["paused"]) == (1, True, 0)


async def test_the_fence_rises_after_a_write(history, fence, monkeypatch):
    monkeypatch.setattr(module, "AFTER_STORING_S", 0)
    before = await row(history)
    following = asyncio.create_task(fence.follow_storing(history.lanes))
    try:
        await write(history, fence.require)
        after = await eventually(lambda: row(history), lambda now: now != before)
    finally:
        following.cancel()
        await asyncio.wait({following})
    assert after["raised_at"] > before["raised_at"]


@pytest.mark.parametrize("restore", RESTORES)
async def test_with_an_embedded_orbit_an_advance_halts(history, restore):
    fence = await started(history, halt=halt)
    await history.sql(RESTORES[restore])
    with pytest.raises(Halted):
        await fence.advance(history.lanes)


async def test_with_an_embedded_orbit_a_write_halts(history):
    await history.with_handler()
    fence = await started(history, halt=halt)
    await write(history, fence.guard)
    await history.sql(LOWER)
    with pytest.raises(Halted):
        await write(history, fence.guard)
    assert len(await history.orders()) == 1


async def test_a_server_that_comes_back_without_the_inbox_pauses(history, fence, monkeypatch):
    await history.sql("DROP TABLE receiver_inbox")
    await history.lanes.read(fence.check_server, budget_s=DEADLINE_S)
    monkeypatch.setattr(module.fence, "server_run_id", lambda *_: "after a restart")
    with pytest.raises(Refusal):
        await history.lanes.read(fence.check_server, budget_s=DEADLINE_S)
