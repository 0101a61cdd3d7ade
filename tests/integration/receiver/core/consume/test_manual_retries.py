"""Real tasks are retried in Orbit, while their results wait or get lost."""

import pytest

from orbit.protocol.events.event import Event
from receiver import Receiver
from tests.support.database.admin import named_rows
from tests.support.platform.reviews import Floor, resolve, retry
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task, subscribe, until_deliveries
from tests.support.wire.worker_client import report

ALL_RESULTS = ["task.succeeded", "task.failed", "task.cancelled", "task.needs_review"]


@pytest.fixture
async def floor(node, api):
    async with Floor.open(node.base_url, api) as opened:
        yield opened


@pytest.fixture
async def subscribed(receiver, api, variables):
    await receiver.sql("CREATE TABLE calls (place SERIAL, state VARCHAR(32))")
    return variables | {"ORBIT_SUBSCRIPTION_ID": await subscribe(api, event_types=ALL_RESULTS)}


async def note(transaction, event):
    await transaction.execute("INSERT INTO calls (state) VALUES (:state)", {"state": event.state})


async def calls(receiver):
    return [row["state"] for row in await receiver.sql("SELECT state FROM calls ORDER BY place")]


async def retried(api, task_id):
    return (await retry(api, task_id)).json()["task"]["task_id"]


async def succeed(floor, task_id):
    assigned = await floor.assigned(task_id)
    await floor.worker.start(assigned.attempt)
    await floor.worker.finish(report(assigned.attempt))


async def until_acknowledged(platform_dsn, variables, count):
    def is_done(rows):
        return [row["state"] for row in rows] == ["ACKED"] * count

    await until_deliveries(platform_dsn, variables["ORBIT_SUBSCRIPTION_ID"], is_done)


async def test_a_review_that_waits_for_its_next_attempt_leaves_the_order_paid(
    receiver, floor, subscribed, platform_dsn
):
    failures = []

    async def handler(transaction, event):
        if event.state == "NEEDS_REVIEW" and not await calls(receiver):
            failures.append(event)
            raise LookupError
        await note(transaction, event)

    async with Receiver(handler, variables=subscribed):
        first = (await floor.under_review()).task.task_id
        await eventually(lambda: receiver.sql("SELECT 1 FROM receiver_quarantine"))
        await succeed(floor, await retried(floor.api, first))
        await until_acknowledged(platform_dsn, subscribed, 2)
        assert (await resolve(floor.api, first, outcome="CANCELLED")).status_code == 200
        await until_acknowledged(platform_dsn, subscribed, 3)
    assert failures
    assert await calls(receiver) == ["SUCCEEDED"]


@pytest.mark.long
async def test_results_name_the_first_task_of_a_long_series(api, platform_dsn):
    tasks = [await cancelled_task(api)]
    for _ in range(103):  # more than one query follows back
        tasks.append(await retried(api, tasks[-1]))
        await api.cancel(tasks[-1])
    results = "SELECT event FROM events WHERE queue_id = %s AND event_type = 'task.cancelled'"
    events = [Event.parse(row["event"].encode()) for row in await named_rows(platform_dsn, results, api.queue_id)]
    first_of = {event.task_id: event.first_task_id for event in events}
    assert [first_of[task_id] for task_id in tasks] == [None, None] + [tasks[0]] * 102
