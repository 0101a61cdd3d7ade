"""A new row whose key Orbit had before it was written waits for an operator, unless something explains that."""

import asyncio
from concurrent.futures import Future
from types import SimpleNamespace

import pytest

from orbit.sdk import OrbitClient
from receiver import outbox
from receiver.core.setup.lost_orders import refuse_results_of_lost_orders
from receiver.outbox.relay import Relay
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task

A_MINUTE_LATER = "UPDATE receiver_outbox SET created_at = UTC_TIMESTAMP(6) + INTERVAL 1 MINUTE"


async def ignore(transaction, event):
    pass


async def two_days_pass(application):
    earlier = "created_at = created_at - INTERVAL 2 DAY"
    await named_rows(application.platform, f"UPDATE tasks SET {earlier} WHERE queue_id = %s", application.queue_id)
    await application.sql(f"UPDATE receiver_outbox SET {earlier}, due_at = due_at - INTERVAL 2 DAY")


@pytest.fixture
async def sent(application):
    """The id of the task of order 2, which was submitted two days ago."""
    await application.commit("order-2")
    async with application.receiver():
        await application.all_submitted()
    await two_days_pass(application)
    return await application.task_id("order-2")


@pytest.fixture
async def lost(application, sent):
    await application.sql("DELETE FROM receiver_outbox")
    return sent


@pytest.mark.parametrize("options", [{}, pytest.param({"priority": 3}, marks=pytest.mark.long)])
async def test_a_new_order_with_a_lost_key_waits_for_an_operator(application, ran, lost, options):
    await application.commit("order-2", "order-3", **options)
    async with application.receiver():
        rows = await application.until(**{"order-2": "refused", "order-3": "submitted"})
        assert rows["order-2"]["task_id"] is None

        status, of_all = await ran("status", "outbox retry --all", variables=application.variables)
        assert (status.code, of_all.code, (await application.rows())["order-2"]["state"]) == (1, 1, "refused")

        await ran("outbox retry order-2", variables=application.variables)
        await application.all_submitted()
    assert (await application.rows())["order-2"]["task_id"] == lost


@pytest.mark.parametrize("payload", [0, pytest.param("another amount", marks=pytest.mark.long)])
async def test_the_result_of_the_lost_order_does_not_reach_the_new_one(application, api, ran, lost, payload):
    async def handler(transaction, event):
        handled.append(event.key)

    handled = []
    async with OrbitClient.from_environment(application.variables) as client:
        await client.cancel_task(lost)
    await application.commit("order-2", payload=payload)
    await application.sql(A_MINUTE_LATER)
    await cancelled_task(api)
    async with application.receiver(handler):
        (held,) = await eventually(lambda: application.sql("SELECT delivery_id, task_id FROM receiver_quarantine"))
        await eventually(lambda: application.sql("SELECT 1 FROM receiver_task_views"))
    assert (held["task_id"], "order-2" in handled) == (lost, False)

    variables = application.variables | {"RECEIVER_HANDLER": f"{__name__}:ignore"}
    await ran("outbox discard order-2", variables=variables)
    (of_all,) = await ran("quarantine retry --all", variables=variables)
    (named,) = await ran(f"quarantine retry {held['delivery_id']}", variables=variables)
    assert (of_all.code, named.code) == (1, 0), (of_all, named)


@pytest.mark.long
async def test_a_database_whose_clock_is_ahead_refuses_no_result(application, sent, monkeypatch):
    async def handler(transaction, event):
        handled.append(event.key)

    async def run_after_the_first_try(relay):
        await was_premature.wait()
        await run(relay)

    def refuse(*arguments):
        errors = refuse_results_of_lost_orders(*arguments)
        if errors:
            was_premature.set()
        return errors

    handled, run, was_premature = [], Relay.run, asyncio.Event()
    monkeypatch.setattr(Relay, "run", run_after_the_first_try)
    monkeypatch.setattr("receiver.core.setup.admission.refuse_results_of_lost_orders", refuse)
    monkeypatch.setattr("receiver.outbox.reused_keys.is_reused", lambda *_: False)  # by its age, the row is older
    await application.sql("UPDATE receiver_outbox SET state = 'waiting', task_id = NULL")
    await application.sql(A_MINUTE_LATER)
    async with application.receiver(handler), OrbitClient.from_environment(application.variables) as client:
        await client.cancel_task(sent)
        await eventually(lambda: application.sql("SELECT 1 FROM receiver_task_views"))
    assert (was_premature.is_set(), handled) == (True, ["order-2"])
    assert not await application.sql("SELECT 1 FROM receiver_quarantine")


@pytest.mark.long
async def test_a_task_that_is_offered_to_the_own_worker_is_held_too(application, lost, monkeypatch):
    def offer(key, *_):
        offered.append(key)
        future = Future()
        future.set_result("0" * 32)  # an id begins with its time, so this task is old
        return future

    async def run_with_worker(relay):
        relay.use_worker(SimpleNamespace(free=1, has_backlog=False, offer=offer, leaves_to_others=lambda _: False))
        await run(relay)

    offered, run = [], Relay.run
    monkeypatch.setattr(Relay, "run", run_with_worker)
    await application.commit("order-2")
    async with application.receiver():
        await application.until(**{"order-2": "refused"})
    assert offered == ["order-2"]


async def test_a_row_that_a_restore_has_set_back_is_sent_again(application, sent):
    await application.sql("UPDATE receiver_outbox SET state = 'waiting', task_id = NULL")
    async with application.receiver():
        await application.all_submitted()
    assert (await application.rows())["order-2"]["task_id"] == sent


@pytest.mark.long
async def test_a_result_function_may_repeat_a_lost_row(application, api, lost):
    async def handler(transaction, event):
        await transaction.execute(outbox.task("charge", 0, key="order-2"))

    await cancelled_task(api)
    async with application.receiver(handler):
        rows = await application.until(**{"order-2": "submitted"})
    assert rows["order-2"]["task_id"] == lost


@pytest.mark.long
async def test_a_key_whose_row_was_pruned_may_be_repeated(application, receiver, ran, sent):
    async with application.receiver(), OrbitClient.from_environment(application.variables) as client:
        await client.cancel_task(sent)
        await eventually(lambda: application.sql("SELECT 1 FROM receiver_task_views"))
        deleting = {"ORBIT_RECEIVER_PRUNE_DSN": receiver.dsns.admin.render()}
        (pruned,) = await ran("prune --older-than 1d", variables=application.variables | deleting)
        assert await application.rows() == {}, pruned

        await application.commit("order-2")
        await application.all_submitted()
