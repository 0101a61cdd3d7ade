"""Celery's `exactly_once` tasks after a restore: the replay gives the old rows, or `status` names the tasks."""

from asyncio import to_thread
from contextlib import asynccontextmanager

import pytest
from celery import chain

from tests.support.database.admin import named_rows
from tests.support.database.revealing import NEW_KEY, OLD_KEY
from tests.support.platform.deliveries import list_in_order
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import order_jobs as orders
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

pytestmark = pytest.mark.long


class Orders:
    def __init__(self, sql, platform, queue_id, variables):
        self.sql, self.variables, self._platform, self._queue_id = sql, variables, platform, queue_id

    async def column(self, name):
        return {row["name"]: row[name] for row in await self.sql("SELECT * FROM orders")}

    async def in_orbit(self, query):
        return await named_rows(self._platform, query, self._queue_id)

    @asynccontextmanager
    async def working(self, *options):
        async with ReceiverProcess("work", *options, variables=self.variables) as process:
            await process.logged(message("working"))
            yield

    async def until_idle(self):
        """Wait until each task that is not set aside has run, and its result is stored and acknowledged."""
        unanswered = (
            "SELECT operation_key FROM receiver_outbox LEFT JOIN receiver_task_views USING (task_id)"
            " WHERE receiver_outbox.state IN ('waiting', 'submitted') AND task_version IS NULL"
        )
        await eventually(lambda: self.sql(unanswered), lambda rows: not rows, within_s=120)
        unacknowledged = (
            "SELECT 1 FROM deliveries JOIN events e USING (event_id) WHERE e.queue_id = %s AND state <> 'ACKED'"
        )
        await eventually(lambda: self.in_orbit(unacknowledged), lambda rows: not rows)

    async def list_in_order(self, first, second):
        await list_in_order(self._platform, first["task_id"], second["task_id"])

    async def lose(self, *tables):
        for table in ("receiver_inbox", "receiver_task_views", "receiver_outbox", "receiver_receipts", *tables):
            await self.sql(f"DELETE FROM {table}")


@pytest.fixture
async def shop(tmp_path, node, credentials, receiver, platform_dsn, monkeypatch):
    for table in orders.TABLES:
        await receiver.sql(table)
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", receiver.dsns.run.render())
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    variables["RECEIVER_HANDLER"] = f"{orders.__name__}:app"
    return Orders(receiver.sql, platform_dsn, credentials["queue_id"], variables)


@pytest.fixture(params=["plain", "encrypted"])
def change_key(request, shop, monkeypatch):
    """With `encrypted`, all tasks are so, and the function gives the replay another key than the first run had."""
    if request.param == "plain":
        return lambda: None
    for name, value in {"RECEIVER_ENCRYPT_ALL": "1", "RECEIVER_ENCRYPTION_KEYS": OLD_KEY}.items():
        monkeypatch.setenv(name, value)
        shop.variables[name] = value
    return lambda: shop.variables.update(RECEIVER_ENCRYPTION_KEYS=f"{NEW_KEY},{OLD_KEY}")


async def test_chains_are_replayed_step_by_step(shop, change_key):
    shipped = {f"order-{number}": "shipped" for number in range(20)}
    async with shop.working():
        for number, name in enumerate(shipped, 1):
            await to_thread(chain(orders.create.s(name), orders.pay.s(), orders.ship.s()).delay)
            if number % 2 == 0:  # so that the steps of one chain are close together in the replay
                await eventually(lambda: shop.column("state"), lambda found, name=name: found.get(name) == "shipped")
        await shop.until_idle()
    assert await shop.column("state") == shipped

    await shop.lose("orders")
    change_key()
    replay, status = await ran("replay --missing --accept-lost-rows", "status", variables=shop.variables)
    assert await shop.column("state") == shipped
    assert (replay.code, status.code) == (0, 0), (replay, status)


async def test_a_bonus_that_the_other_half_sends_in_the_replay_waits_for_a_person(shop):
    names = [f"order-{number}" for number in range(10)]
    for name in names:
        await shop.sql("INSERT INTO orders (name) VALUES (%s)", name)
        for _ in range(2):
            await to_thread(orders.pay_half.delay, name)
    async with shop.working():
        await shop.until_idle()
    once = dict.fromkeys(names, 1)
    assert await shop.column("bonuses") == once
    # Let Orbit list the halves of eight orders against the order of their commits, as it can if they ran at once.
    for name in names:
        first, second = await shop.sql("SELECT task_id FROM halves WHERE name = %s ORDER BY paid", name)
        await shop.list_in_order(*((second, first) if name in names[:8] else (first, second)))

    await shop.lose("halves")
    await shop.sql("UPDATE orders SET paid = 0, bonuses = 0")
    (replay,) = await ran("replay --missing --accept-lost-rows", variables=shop.variables)
    async with shop.working():
        await shop.until_idle()
    assert (replay.code, await shop.column("bonuses")) == (0, once)
    held = await shop.sql("SELECT operation_key, handler FROM receiver_outbox WHERE state = 'refused'")
    assert [row["handler"] for row in held] == ["orders.bonus"] * 8
    before, _, after = await ran("status", "outbox discard --all", "status", variables=shop.variables)
    assert (before.code, after.code) == (1, 0)
    assert all(row["operation_key"] in str(before.said) for row in held)


async def test_a_step_whose_result_has_overtaken_its_senders_waits_for_a_person(shop):
    await to_thread(chain(orders.create.s("order"), orders.pay.s()).delay)
    async with shop.working():
        await shop.until_idle()
    first, second = await shop.in_orbit("SELECT task_id FROM tasks WHERE queue_id = %s ORDER BY task_id")
    await shop.list_in_order(second, first)

    await shop.lose("orders")
    _, status = await ran("replay --missing --accept-lost-rows", "status", variables=shop.variables)
    assert (status.code, await shop.column("state")) == (1, {"order": "created"})
    (rerun,) = await shop.sql("SELECT operation_key FROM receiver_outbox WHERE state = 'refused'")
    await ran(f"outbox retry {rerun['operation_key']}", variables=shop.variables)
    async with shop.working():
        await shop.until_idle()
    assert await shop.column("state") == {"order": "paid"}


async def test_a_worker_that_starts_before_the_replay_lets_no_task_overtake_a_lost_one(shop):
    await to_thread(orders.create.delay, "order")
    async with shop.working():
        await shop.until_idle()
    await shop.lose("orders")

    await to_thread(orders.pay.delay, "order")
    async with ReceiverProcess("work", variables=shop.variables) as process:
        await process.logged(message("waiting for a replay"))
        await process.logged(message("tasks submitted"))
        (replay,) = await ran("replay --missing --accept-lost-rows", variables=shop.variables)
        await shop.until_idle()
    assert (replay.code, await shop.column("state")) == (0, {"order": "paid"})


async def test_a_step_that_has_yet_to_run_stops_if_its_order_has_got_another_number(shop):
    steps = chain(orders.create_numbered.s("order"), orders.pay_numbered.s(100).set(queue="later"))
    await to_thread(steps.delay)
    acknowledged = "SELECT 1 FROM deliveries JOIN events e USING (event_id) WHERE e.queue_id = %s AND state = 'ACKED'"
    async with shop.working("--queues=celery"):
        await eventually(lambda: shop.in_orbit(acknowledged))
        await eventually(lambda: shop.in_orbit("SELECT 1 FROM tasks WHERE queue_id = %s"), lambda rows: len(rows) == 2)

    await shop.lose("orders")
    await shop.sql("INSERT INTO orders (id, name) VALUES (1, 'stranger')")
    await ran("replay --missing --accept-lost-rows", variables=shop.variables)
    async with shop.working("--queues=celery,later"):
        await eventually(lambda: shop.in_orbit("SELECT 1 FROM tasks WHERE queue_id = %s AND state = 'NEEDS_REVIEW'"))
    assert await shop.column("paid") == {"stranger": 0, "order": 0}


async def test_no_step_pays_the_order_that_has_got_its_number(shop, change_key):
    for number in range(20):
        await to_thread(chain(orders.create_numbered.s(f"order-{number}"), orders.pay_numbered.s(100 + number)).delay)
    async with shop.working():
        await shop.until_idle()

    await shop.lose("orders")  # the next numbers are other ones
    await shop.sql("INSERT INTO orders (id, name) VALUES (1, 'stranger')")
    change_key()
    replay, before, found = await ran(
        "replay --missing --accept-lost-rows", "status", "status --json", variables=shop.variables
    )
    assert not any((await shop.column("paid")).values())
    assert (replay.code, before.code) == (1, 1)
    keys = found.objects[0]["outbox_changed_keys"]
    assert len(keys) == 20
    assert all(f"{key} (orders.create_numbered)" in str(before.said) for key in keys)

    await ran("outbox retry --all", variables=shop.variables)
    assert not await shop.sql("SELECT 1 FROM receiver_outbox WHERE state = 'waiting'")
