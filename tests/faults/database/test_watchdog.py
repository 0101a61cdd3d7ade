"""Something ends sessions that are idle in a transaction, as `pt-kill` or a proxy does."""

import asyncio

from receiver import Receiver
from receiver.cli.commands.status import collect_status
from receiver.core.settings import load_consume_settings
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task


async def test_a_result_whose_calls_are_cut_off_backs_off_and_is_reported(receiver, variables, api, caplog):
    await receiver.sql("CREATE TABLE booked (task_id VARCHAR(32))")
    watching, kills = asyncio.Event(), []

    async def handler(transaction, event):
        ((session_id,),) = await transaction.fetch("SELECT CONNECTION_ID()")
        await transaction.execute("INSERT INTO booked VALUES (:task_id)", {"task_id": event.task_id})
        if watching.is_set():
            kills.append(await receiver.sql(f"KILL {session_id}"))

    watching.set()
    async with Receiver(handler, variables=variables):
        task_id = await cancelled_task(api)
        # The status is several readings, so the first failure can fall between its count and its problems.
        status = await eventually(
            lambda: collect_status(load_consume_settings(variables), None),
            lambda status: status["failing"] and any("idle in a transaction" in one for one in status["problems"]),
        )
        assert status["failing_by_cause"] == {"unavailable: connection lost": 1}
        watching.clear()
        assert await eventually(lambda: receiver.sql("SELECT * FROM booked")) == [{"task_id": task_id}]
    assert len(kills) >= 3
    assert "database unavailable" not in caplog.text
