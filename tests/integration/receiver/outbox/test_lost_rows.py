"""A task names the row that has made it. If a restore has lost that, neither it nor its result serves another order."""

import os

import pytest

from orbit.sdk import OrbitClient
from receiver import outbox
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task

RESTORED_TABLES = ("receiver_inbox", "receiver_task_views", "receiver_outbox", "handled")


async def handler(transaction, event):
    """`INVOICE` stands for an AUTO_INCREMENT id."""
    await transaction.execute("INSERT INTO handled (name) VALUES (:key)", {"key": event.key})
    if event.key.startswith("paid-"):
        invoice = os.environ.get("INVOICE", "1")
        await transaction.execute(outbox.task("send", invoice, key=f"invoice-{invoice}"))


class Shop:
    def __init__(self, application, api, ran):
        self.application, self.sql, self._api, self._ran = application, application.sql, api, ran

    def receiver(self):
        return self.application.receiver(handler)

    async def codes(self, *lines, **variables):
        variables |= self.application.variables | {"RECEIVER_HANDLER": f"{__name__}:handler"}
        return [command.code for command in await self._ran(*lines, variables=variables)]

    async def handled(self):
        return [row["name"] for row in await self.sql("SELECT name FROM handled ORDER BY id")]

    async def until_handled(self, *keys):
        await eventually(self.handled, lambda handled: set(keys) <= set(handled))
        query = "SELECT 1 FROM deliveries WHERE subscription_id = %s AND state <> 'ACKED'"
        subscription_id = self.application.variables["ORBIT_SUBSCRIPTION_ID"]
        await eventually(lambda: named_rows(self.application.platform, query, subscription_id), lambda rows: not rows)

    async def until_held(self, key):
        query, task_id = "SELECT delivery_id FROM receiver_quarantine WHERE task_id = %s", await self.task_id(key)
        (row,) = await eventually(lambda: self.sql(query, task_id))
        return row["delivery_id"]

    def task_id(self, key):
        return self.application.task_id(key)

    async def end(self, key):
        await self._api.cancel(await self.task_id(key))

    async def submit(self, *keys, ended=(), then=()):
        """Submit tasks, and handle the results of the `ended` ones, and `then` those of their follow-up tasks."""
        await self.application.commit(*keys)
        async with self.receiver():
            for key in (*ended, *then):
                await self.application.until(**{key: "submitted"})
                await self.end(key)
                await self.until_handled(key)
            await self.application.all_submitted()

    async def restore(self):
        for table in RESTORED_TABLES:
            await self.sql(f"DELETE FROM {table}")


@pytest.fixture
async def shop(application, api, ran):
    await application.sql("CREATE TABLE handled (id INT AUTO_INCREMENT PRIMARY KEY, name TEXT)")
    return Shop(application, api, ran)


async def test_the_results_of_lost_orders_wait_until_one_command_accepts_them(shop):
    await shop.submit("first", "second", ended=["first", "second"])
    await shop.restore()

    assert await shop.codes("replay --missing", "quarantine retry --all", "status") == [1, 1, 1]
    assert await shop.handled() == []

    assert await shop.codes("replay --missing --accept-lost-rows", "status") == [0, 0]
    assert await shop.handled() == ["first", "second"]


async def test_a_result_that_nobody_has_seen_is_not_accepted_in_advance(shop):
    await shop.submit("undelivered", "running")
    await shop.restore()
    await shop.end("undelivered")
    assert await shop.codes("replay --missing --accept-lost-rows") == [0]
    await shop.end("running")
    async with shop.receiver():
        for key in ("undelivered", "running"):
            await shop.until_held(key)
    assert await shop.handled() == []

    assert await shop.codes("replay --missing --accept-lost-rows", "status") == [0, 0]
    assert sorted(await shop.handled()) == ["running", "undelivered"]


async def test_a_follow_up_task_comes_back_with_its_result(shop):
    await shop.submit("paid-1", ended=["paid-1"], then=["invoice-1"])
    await shop.restore()
    assert await shop.codes("replay --missing --accept-lost-rows", "status") == [0, 0]
    assert await shop.handled() == ["paid-1", "invoice-1"]


@pytest.mark.long
async def test_the_follow_up_task_of_a_discarded_result_is_not_accepted(shop):
    await shop.submit("paid-1", ended=["paid-1"], then=["invoice-1"])
    await shop.restore()
    await shop.codes("replay --missing")
    await shop.codes(f"quarantine discard {await shop.until_held('paid-1')}")
    assert (await shop.codes("replay --missing --accept-lost-rows"), await shop.handled()) == ([1], [])


@pytest.mark.long
async def test_the_invoice_of_a_new_order_does_not_take_the_task_of_a_lost_one(shop):
    await shop.submit("paid-1", ended=["paid-1"])
    await shop.restore()
    await shop.codes("dismiss --missing")
    await shop.application.commit("paid-2")
    async with shop.receiver():
        await shop.application.until(**{"paid-2": "submitted"})
        await shop.end("paid-2")
        await shop.application.until(**{"invoice-1": "refused"})
        await shop.end("invoice-1")
        await shop.until_held("invoice-1")
    assert await shop.handled() == ["paid-2"]


@pytest.mark.long
async def test_a_follow_up_task_with_another_id_is_held_although_its_key_is_explicit(shop):
    await shop.submit("paid-1", ended=["paid-1"], then=["invoice-1"])
    await shop.restore()
    assert await shop.codes("replay --missing --accept-lost-rows", INVOICE="2") == [1]
    assert await shop.handled() == ["paid-1"]


@pytest.mark.parametrize("options", [{}, pytest.param({"priority": 3}, marks=pytest.mark.long)])
async def test_a_new_order_with_a_lost_key_waits_for_an_operator(shop, options):
    await shop.submit("order-2")
    await shop.restore()
    await shop.application.commit("order-2", "order-3", **options)
    async with shop.receiver():
        rows = await shop.application.until(**{"order-2": "refused", "order-3": "submitted"})
        assert rows["order-2"]["task_id"] is None

        assert await shop.codes("status", "outbox retry --all") == [1, 1]
        assert (await shop.application.rows())["order-2"]["state"] == "refused"

        await shop.codes("outbox retry order-2")
        await shop.application.all_submitted()
    assert (await shop.application.rows())["order-2"]["task_id"] == await shop.task_id("order-2")


@pytest.mark.parametrize("payload", [0, pytest.param("another amount", marks=pytest.mark.long)])
async def test_the_result_of_the_lost_order_does_not_reach_the_one_with_its_key(shop, payload):
    await shop.submit("order-2", ended=["order-2"])
    await shop.restore()
    await shop.application.commit("order-2", payload=payload)
    assert await shop.codes("replay --missing --accept-lost-rows") == [1]

    assert await shop.codes("outbox discard order-2", "quarantine retry --all") == [0, 1]
    assert await shop.handled() == []
    assert await shop.codes(f"quarantine retry {await shop.until_held('order-2')}") == [0]


async def test_a_row_that_a_restore_has_set_back_needs_nobody(shop):
    await shop.submit("order-2", ended=["order-2"])
    for table in RESTORED_TABLES:
        if table != "receiver_outbox":
            await shop.sql(f"DELETE FROM {table}")
    await shop.sql("UPDATE receiver_outbox SET state = 'waiting', task_id = NULL")

    assert (await shop.codes("replay --missing"), await shop.handled()) == ([0], ["order-2"])
    async with shop.receiver():
        await shop.application.all_submitted()
    assert (await shop.application.rows())["order-2"]["task_id"] == await shop.task_id("order-2")


async def test_the_tasks_of_the_sdk_and_of_another_outbox_need_no_row(shop, api):
    await shop.submit("elsewhere")
    await shop.restore()
    of_other_receiver = "UPDATE tasks SET outbox_row = CONCAT(REPEAT('0', 32), '/1') WHERE queue_id = %s"
    await named_rows(shop.application.platform, of_other_receiver, shop.application.queue_id)
    await shop.end("elsewhere")
    await cancelled_task(api)
    async with shop.receiver():
        await eventually(shop.handled, lambda handled: len(handled) == 2)


@pytest.mark.long
async def test_a_pruned_row_serves_a_manual_retry_and_a_repeated_key(shop, receiver):
    await shop.submit("order-2", ended=["order-2"])
    await shop.sql("UPDATE receiver_outbox SET due_at = due_at - INTERVAL 2 DAY")
    deleting = {"ORBIT_RECEIVER_PRUNE_DSN": receiver.dsns.admin.render()}
    assert await shop.codes("prune --older-than 1d", **deleting) == [0]
    assert (await shop.application.rows())["order-2"]["request"] == ""

    async with shop.receiver(), OrbitClient.from_environment(shop.application.variables) as client:
        retry = await client.retry_task("again", await shop.task_id("order-2"))
        await client.cancel_task(retry.task.task_id)
        await eventually(shop.handled, lambda handled: len(handled) == 2)

        await shop.application.commit("order-2", priority=3)
        await shop.application.all_submitted()
    row = (await shop.application.rows())["order-2"]
    assert len(row["request"]) == row["request_bytes"] > 0
    assert len(await shop.application.tasks()) == 2
