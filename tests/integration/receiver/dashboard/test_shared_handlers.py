"""The tasks of `django.tasks` share one handler in Orbit, but each name has its own row and button."""

import asyncio

from orbit.protocol.celery_names import DJANGO_TASK_HANDLER
from orbit.sdk import WorkerFailure, WorkerRunner
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture

NAMES = ("shop.tasks.bestätige", "shop.tasks.charge", "shop.tasks.refund")


def decline(payload):
    raise WorkerFailure("DECLINED")


async def test_a_row_retries_only_its_own_tasks(desk):
    runner = WorkerRunner()
    runner.handler(DJANGO_TASK_HANDLER)(decline)
    async with desk.connect() as (_, client, *_):
        running = asyncio.create_task(runner.run(client))
        try:
            for name in NAMES:
                await (await client.submit(DJANGO_TASK_HANDLER, {}, labels={"task": name})).wait(60)
        finally:
            await runner.halt()
            await running
        assert [group.handler for group in (await client.list_task_causes()).causes] == [DJANGO_TASK_HANDLER]
    page = await desk.open("./")
    for name in NAMES:
        assert "1 task was retried" in (await desk.press(page.link(f"Retry {name} with"))).text
