"""With a handler, a replay keeps the order in which the results were made."""

import asyncio

import pytest

from orbit.sdk import OrbitClient
from receiver import Receiver, Router
from receiver.core.inbox import sizing
from receiver.core.inbox.calls.profile import CallProfile
from tests.support.database.admin import named_rows
from tests.support.platform.reviews import retry
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task

CALLS = "CREATE TABLE calls (place INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(64))"


async def note(tx, event):
    await tx.execute("INSERT INTO calls (name) VALUES (:name)", {"name": event.key})


@pytest.fixture(autouse=True)
def first_batch_of_eight(monkeypatch):
    """A real replay begins with single results, which could not get out of order."""
    monkeypatch.setattr(sizing, "_UNMEASURED", sizing._Cost(events=4))
    monkeypatch.setattr(CallProfile, "can_batch", True)


@pytest.fixture
async def lost(application, api, variables):
    """Return a function that makes results which were acknowledged and are not stored, and returns their keys.

    The tasks end in the opposite order of their ids, by which a transaction writes its rows.
    """
    await application.sql(CALLS)

    async def make(handlers):
        keys = [f"{name}-{number}" for number, name in enumerate(handlers)]
        async with OrbitClient.from_environment(variables) as client:
            tasks = [
                await client.submit(name, 0, key=key) for name, key in zip(handlers[::-1], keys[::-1], strict=True)
            ]
        for task in reversed(tasks):
            await api.cancel(task.task_id)
        acknowledge = "UPDATE deliveries SET state = 'ACKED', acked_at = UTC_TIMESTAMP(6) WHERE subscription_id = %s"
        await named_rows(application.platform, acknowledge, variables["ORBIT_SUBSCRIPTION_ID"])
        return keys

    return make


async def calls_after_start(application, handler, count, **variables):
    async with Receiver(handler, variables=application.variables | {"RECEIVER_AUTO_REPLAY": "1", **variables}):
        rows = await eventually(
            lambda: application.sql("SELECT name FROM calls ORDER BY place"), lambda rows: len(rows) >= count
        )
    return [row["name"] for row in rows]


async def test_every_result_of_a_series_of_retries_is_replayed_in_order(application, api, lost):
    tasks = [await cancelled_task(api)]
    for _ in range(5):
        tasks.append((await retry(api, tasks[-1])).json()["task"]["task_id"])
        await api.cancel(tasks[-1])
    await lost([])

    async def handler(tx, event):
        await tx.execute("INSERT INTO calls (name) VALUES (:name)", {"name": event.task_id})

    assert await calls_after_start(application, handler, len(tasks)) == tasks


async def test_the_order_outlasts_groups_that_fail(application, lost):
    keys, failed = await lost(["charge"] * 24), set()

    async def handler(tx, event):
        await note(tx, event)
        if event.key == keys[20] or (event.key == keys[3] and not failed):
            failed.add(event.key)
            raise ValueError

    assert await calls_after_start(application, handler, 23) == [key for key in keys if key != keys[20]]
    assert failed == {keys[3], keys[20]}


async def test_a_batch_function_overtakes_no_other_function(application, lost):
    keys, router, sizes = await lost(["pay", "pay", "create", "pay", "create", "pay"]), Router(), []
    router.on("create")(note)

    @router.on("pay", batch=True)
    async def pay(tx, events):
        sizes.append(len(events))
        for event in events:
            await note(tx, event)

    assert await calls_after_start(application, router, 6) == keys
    assert sizes == [2, 1, 1]


async def test_a_replay_keeps_to_the_batch_size(application, lost):
    keys, router = await lost(["pay"] * 3), Router()

    @router.on("pay", batch=True)
    async def pay(tx, events):
        await tx.execute("INSERT INTO calls (name) VALUES (:size)", [{"size": len(events)}] * len(events))

    assert await calls_after_start(application, router, len(keys), RECEIVER_BATCH_SIZE="1") == ["1"] * 3


async def test_a_receiver_that_replays_at_its_start_takes_new_results_afterwards(application, lost, api, variables):
    keys = await lost(["create"] * 4)
    async with OrbitClient.from_environment(variables) as client:
        await api.cancel((await client.submit("pay", 0, key="new")).task_id)

    async def slow(tx, event):
        if event.key != "new":
            await asyncio.sleep(0.1)  # time for the new result to overtake
        await note(tx, event)

    assert await calls_after_start(application, slow, 5) == [*keys, "new"]
