"""A replay gives a follow-up task another id than the first time. That task's old result reaches no other row."""

import os
import re

import pytest

from orbit.sdk import OrbitClient
from receiver import App
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually

app = App()
order, charge, ship = (app.task(name)(lambda payload: None) for name in ("order", "charge", "ship"))

STEPS = ["order", "charge", "ship"]


@app.on(*STEPS)
def take_next_step(tx, event):
    """`ORDER_ID` stands for an AUTO_INCREMENT id, or a time."""
    tx.execute("INSERT INTO steps (name) VALUES (:name)", {"name": event.handler})
    if event.handler == "order":
        wait = {"after": ["order"], "after_any_end": True} if os.environ.get("WAITS") else {}
        tx.execute(charge.statement(os.environ.get("ORDER_ID", "1"), **wait))
    elif event.handler == "charge":
        tx.execute(ship.statement(os.environ.get("ORDER_ID", "1")))


class Shop:
    def __init__(self, application, api, ran):
        self.application, self._api, self._ran = application, api, ran

    def run(self, *lines, **variables):
        handler = {"RECEIVER_HANDLER": f"{__name__}:app"}
        return self._ran(*lines, variables=self.application.variables | handler | variables)

    async def steps(self):
        return [row["name"] for row in await self.application.sql("SELECT name FROM steps ORDER BY id")]

    async def end(self, name):
        query = "SELECT task_id FROM receiver_outbox WHERE handler = %s AND state = 'submitted'"
        (row,) = await eventually(lambda: self.application.sql(query, name), bool)
        await self._api.cancel(row["task_id"])

    async def until_acknowledged(self):
        query = "SELECT 1 FROM deliveries WHERE subscription_id = %s AND state <> 'ACKED'"
        subscription_id = self.application.variables["ORBIT_SUBSCRIPTION_ID"]
        await eventually(lambda: named_rows(self.application.platform, query, subscription_id), lambda rows: not rows)

    async def sell_and_restore(self, *, is_ship_acknowledged=True):
        async with OrbitClient.from_environment(self.application.variables) as client:
            await self._api.cancel((await client.submit("order", 0, key="order")).task_id)
        async with self.application.receiver(app):
            await self.end("charge")
            await eventually(self.steps, lambda steps: "charge" in steps)
            await self.application.all_submitted()
            if is_ship_acknowledged:
                await self.end("ship")
            await self.until_acknowledged()
        if not is_ship_acknowledged:
            await self.end("ship")
        for table in ("receiver_inbox", "receiver_task_views", "receiver_outbox", "steps"):
            await self.application.sql(f"DELETE FROM {table}")

    async def follow_status(self, **variables):
        (status,) = await self.run("status")
        (command,) = set(re.findall(r"receiver (replay --missing --[a-z-]+)", str(status.said)))
        (followed,) = await self.run(command, **variables)
        assert (status.code, followed.code) == (1, 0), followed


@pytest.fixture
async def shop(application, api, ran):
    await application.sql("CREATE TABLE steps (id INT AUTO_INCREMENT PRIMARY KEY, name TEXT)")
    return Shop(application, api, ran)


WAITS = ["", pytest.param("1", marks=pytest.mark.long)]


@pytest.mark.parametrize("waits", WAITS)
async def test_the_same_arguments_meet_no_refusal(shop, waits):
    await shop.sell_and_restore()
    replay, status = await shop.run("replay --missing", "status", WAITS=waits)
    assert (await shop.steps(), replay.code, status.code) == (STEPS, 0, 0), (replay, status)


@pytest.mark.long
@pytest.mark.parametrize("waits", WAITS)
async def test_the_result_and_later_steps_wait_until_one_command_accepts_them(shop, waits):
    await shop.sell_and_restore()
    replay, *_ = await shop.run(
        "replay --missing", "outbox retry --all", "quarantine retry --all", "dismiss", ORDER_ID="2", WAITS=waits
    )
    assert (await shop.steps(), replay.code) == (["order"], 1)

    await shop.follow_status(ORDER_ID="2")
    (status,) = await shop.run("status")
    assert (await shop.steps(), status.code) == (STEPS, 0), status
    assert len(await shop.application.tasks()) == len(STEPS)


@pytest.mark.long
async def test_the_results_of_a_discarded_task_still_wait(shop):
    await shop.sell_and_restore()
    await shop.run("replay --missing", "outbox discard --all", "replay --missing", ORDER_ID="2")
    assert await shop.steps() == ["order"]


@pytest.mark.long
async def test_a_result_that_a_receiver_gets_after_the_replay_waits_too(shop):
    await shop.sell_and_restore(is_ship_acknowledged=False)
    await shop.run("replay --missing", ORDER_ID="2")
    async with shop.application.receiver(app):
        await eventually(lambda: shop.application.sql("SELECT 1 FROM receiver_quarantine"), lambda rows: len(rows) == 2)
    assert await shop.steps() == ["order"]

    await shop.follow_status(ORDER_ID="2")
    async with shop.application.receiver(app):
        await shop.until_acknowledged()
    assert await shop.steps() == STEPS
