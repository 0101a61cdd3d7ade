"""Pruning and retention leave the way open for results that the handler has yet to get."""

from datetime import UTC, datetime, timedelta

import pytest

from orbit.protocol.json.values import format_time
from receiver.core.records.rebuilds import Hold, write_hold
from receiver.core.repair import RepairRefused
from tests.integration.receiver.core.retention.test_passes import NOTHING, job
from tests.integration.receiver.core.retention.test_prune_steps import prune
from tests.support.processes.waiting import DEADLINE_S
from tests.support.wire.events import an_id


def days_ago(days):
    return format_time(datetime.now(UTC) - timedelta(days=days))


async def store_old_result(history):
    await history.store(history.forgotten(1, occurred_at=days_ago(5)))
    await history.sql("UPDATE receiver_inbox SET accepted_at = accepted_at - INTERVAL 5 DAY")
    await history.sql("UPDATE receiver_task_views SET updated_at = updated_at - INTERVAL 5 DAY")


async def prune_tasks(history):
    dsn = history.receiver.dsns.admin.render()
    return await history.run("prune --older-than 1d --tasks", ORBIT_RECEIVER_PRUNE_DSN=dsn)


async def test_both_wait_while_a_gap_is_open(history):
    await store_old_result(history)
    assert (await history.run("bind")).code == 0
    await history.client.close_subscription(history.subscription_id)
    await history.api.cancel((await history.client.submit("charge", 0, key="missed")).task_id)
    await history.run("init --subscribe", ORBIT_RECEIVER_DSN=history.receiver.dsns.admin.render())

    assert ((await prune_tasks(history)).code, len(await history.viewed())) == (1, 1)
    with pytest.raises(RepairRefused, match="missed results"):
        await job(history).run_once(NOTHING)

    assert (await history.run("replay --gap")).code == 0
    assert ((await prune_tasks(history)).code, len(await history.viewed())) == (0, 1)


@pytest.mark.parametrize("remover", ["prune", "retention"])
async def test_an_old_result_that_still_fails_can_be_stored_afterwards(history, remover):
    await store_old_result(history)
    await history.with_handler()
    await history.refuse(failing := history.forgotten(2, occurred_at=days_ago(9)), an_id(2, kind="d"))

    if remover == "prune":
        assert (await prune_tasks(history)).code == 0
    else:
        await history.stored()
        await job(history).run_once(NOTHING)
        assert await history.viewed() == set()

    await history.run("quarantine retry --all")
    assert await history.orders() == {failing.task_id: 1}


async def test_both_wait_for_an_unfinished_rebuild(history):
    event = await history.stored()
    hold = Hold(history.scope["consumer_name"], "run", ("orders",), "receiver reprocess")
    await history.lanes.run(lambda tx: write_hold(tx, history.scope, hold), budget_s=DEADLINE_S)

    with pytest.raises(RepairRefused, match="rebuild"):
        await job(history).run_once(NOTHING)
    with pytest.raises(RepairRefused, match="rebuild"):
        await prune(history)

    assert await history.viewed() == await history.tasks_in_orbit() == {event.task_id}
