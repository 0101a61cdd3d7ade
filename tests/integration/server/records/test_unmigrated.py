"""A node works on the tables of 0.6.0, and uses the newer columns after the migration, without a restart."""

from asyncio import to_thread

import pytest

from orbit.protocol.worker.frames import Capacity, Description, NamedQueue
from orbit.sdk import HTTPError, OrbitClient, TaskState
from orbit.server.records.layout import VERSION_TABLE
from orbit.server.records.migrate import check_schema, migrate
from orbit.server.records.tables import queues, subscriptions, worker_instances
from tests.integration.server.services.tasks.test_causes import credentials_of
from tests.integration.server.web.pages.test_figures import page_of
from tests.support.database import admin
from tests.support.wire.worker_client import TEXT, WorkerClient, registration

pytestmark = [pytest.mark.older_mysql, pytest.mark.oceanbase]

BACK_TO_0044 = (
    f"DROP INDEX ix_subscriptions_open ON {subscriptions}",
    f"DROP INDEX ix_worker_instances_session ON {worker_instances}",
    f"ALTER TABLE {worker_instances} DROP COLUMN name, DROP COLUMN host, DROP COLUMN pid, DROP COLUMN queue_names",
    f"ALTER TABLE {worker_instances} DROP COLUMN key_ids",
    f"ALTER TABLE {queues} DROP COLUMN paused_names, DROP COLUMN kinds_by_name",
    f"UPDATE {VERSION_TABLE} SET version_num = '0044'",
)
DESCRIPTION = Description(name="w", host="h", pid=1, queue_names=(NamedQueue(name="mail", capabilities=(TEXT,)),))


async def test_a_node_works_before_the_migration_and_has_the_names_after_it(node, credentials, mysql, platform_dsn):
    root, queue_id = mysql.admin.with_database(platform_dsn.database), credentials["queue_id"]
    for statement in BACK_TO_0044:
        await admin.sql(root, statement)
    await check_schema(node.platform.pool)
    async with (
        OrbitClient(node.base_url, credentials_of(credentials)) as client,
        WorkerClient.open(node.base_url, credentials["token"], registration(queue_id)) as worker,
    ):

        async def names():
            (listed,) = (await client.list_workers()).workers
            (summary,) = (await client.list_tasks(TaskState.RUNNING)).tasks
            (attempt,) = (await client.list_attempts(task.task_id)).attempts
            return [one or None for one in (listed.name, summary.worker, attempt.worker)]

        await worker.request("worker.capacity", Capacity(sequence=1, capacity=1, drain=False, description=DESCRIPTION))
        task = await client.submit(TEXT.handler, {})
        await worker.start((await worker.assignment()).attempt)
        assert await names() == [None] * 3
        assert not (await client.resume_queue(queue_id)).paused_names
        with pytest.raises(HTTPError, match="NOT_FOUND"):
            await client.pause_queue(queue_id, queue_name="mail")
        for path in ("", f"find?id={queue_id}", f"find?id={task.task_id}"):
            await page_of(node, platform_dsn, path)  # it raises for an error

        await to_thread(migrate, root)
        await worker.request("worker.capacity", Capacity(sequence=2, capacity=1, drain=False))
        assert await names() == ["w"] * 3
        assert (await client.pause_queue(queue_id, queue_name="mail")).paused_names == ["mail"]
