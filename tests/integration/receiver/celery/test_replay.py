"""Celery's `exactly_once` tasks after a restore: the replay gives the old rows, or `status` names the tasks."""

from asyncio import to_thread
from contextlib import asynccontextmanager

import pytest
from celery import chain

from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver import celery_orders as orders
from tests.support.receiver.commands import ran
from tests.support.receiver.process import ReceiverProcess, message, receiver_variables

pytestmark = pytest.mark.long


class Orders:
    def __init__(self, sql, platform, queue_id, variables):
        self.sql, self.variables, self._platform, self._queue_id = sql, variables, platform, queue_id

    async def column(self, name):
        return {row["name"]: row[name] for row in await self.sql("SELECT * FROM orders")}

    async def in_orbit(self, query):
        return await named_rows(self._platform, query, self._queue_id)

    @asynccontextmanager
    async def working(self):
        async with ReceiverProcess("work", variables=self.variables) as process:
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

    async def lose(self, *tables):
        for table in ("receiver_inbox", "receiver_task_views", "receiver_outbox", *tables):
            await self.sql(f"DELETE FROM {table}")


@pytest.fixture
async def shop(tmp_path, node, credentials, receiver, platform_dsn, monkeypatch):
    await receiver.sql(orders.TABLES)
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", receiver.dsns.run.render())
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    variables["RECEIVER_HANDLER"] = f"{orders.__name__}:app"
    return Orders(receiver.sql, platform_dsn, credentials["queue_id"], variables)


async def test_chains_are_replayed_step_by_step(shop):
    shipped = {f"order-{number}": "shipped" for number in range(20)}
    async with shop.working():
        for number, name in enumerate(shipped, 1):
            await to_thread(chain(orders.create.s(name), orders.pay.s(), orders.ship.s()).delay)
            if number % 2 == 0:  # so that the steps of one chain are close together in the replay
                await eventually(lambda: shop.column("state"), lambda found, name=name: found.get(name) == "shipped")
        await shop.until_idle()
    assert await shop.column("state") == shipped

    await shop.lose("orders")
    replay, status = await ran("replay --missing", "status", variables=shop.variables)
    assert await shop.column("state") == shipped
    assert (replay.code, status.code) == (0, 0), (replay, status)
