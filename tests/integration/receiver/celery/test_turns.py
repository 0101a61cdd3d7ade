"""Which tasks take turns in `receiver work`."""
# ruff: noqa: F811 - the fixture

from asyncio import to_thread

import pytest

from orbit.sdk.runner.service import registry_of
from receiver import App
from tests.integration.receiver.celery.test_work import variables, working  # noqa: F401 - a fixture
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import jobs

STARTED = "SELECT handler_version FROM tasks JOIN attempts USING (task_id) WHERE tasks.queue_id = %s ORDER BY leased_at"


@pytest.mark.long
async def test_a_call_that_names_another_queue_does_not_wait_for_a_backlog(variables, credentials, platform_dsn):
    for _ in range(20):
        await to_thread(jobs.add.delay, 1, 2)
    await to_thread(jobs.add.apply_async, (1, 2), queue="slow")
    async with working(variables, "--concurrency", "1"):
        order = await eventually(
            lambda: sql(platform_dsn, STARTED, credentials["queue_id"]), lambda rows: ("queue.slow",) in rows
        )
    assert order.index(("queue.slow",)) <= 1


def test_the_named_queues_of_an_app_keep_one_order():
    app = App()
    app.task("import", queue_name="bulk")(lambda: None)
    app.task("mail", queue_name="mail")(lambda: None)
    assert registry_of(app).groups(list(app.taken())) == ()
