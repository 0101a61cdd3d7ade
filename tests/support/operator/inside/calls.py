"""What has no command: the dashboard's buttons `retry ID` and `discard ID`, a pass of a worker's `retention`, and
`work N`, which lets N tasks succeed.
"""

import asyncio
import os
import sys

from orbit.mysql.pool import LanePool
from orbit.sdk import OrbitClient, WorkerRunner
from receiver.core.config.retention import Retention
from receiver.core.consume.database import open_database
from receiver.core.quarantine.rows import Quarantine
from receiver.core.repair.results import discard_results, retry_results
from receiver.core.retention import horizon
from receiver.core.retention.retention import RetentionJob
from receiver.core.settings import load_consume_settings
from receiver.core.setup.names import read_names
from receiver.core.setup.subscribe import with_subscription

REFUSED = 3
"""The exit code if the product has refused or changed nothing. With 1, this program has a fault."""


async def _press(change, settings, client, lanes, delivery_id):
    return await change(client, settings.subscription_id, Quarantine(lanes, **settings.scope), [delivery_id])


async def _apply_retention(settings, client, lanes):
    names = await read_names(lanes, settings.scope, await client.get_subscription(settings.subscription_id))
    async with open_database(settings) as database:
        job = RetentionJob(client, lanes, settings, database.fence.check, names.others)
        await job.run_once(Retention(horizon.CLOCK_MARGIN, horizon.CLOCK_MARGIN))
    return True


async def _work(client, tasks):
    runner = WorkerRunner(concurrency=1)

    @runner.handler("book")
    async def book(_payload, _context):
        return {}

    async with asyncio.TaskGroup() as group:
        group.create_task(runner.run(client))
        await asyncio.sleep(0)
        await runner.until(lambda counts: counts.confirmed == int(tasks))
        await runner.stop(10.0)
    return True


async def _call(name, *arguments):
    if name == "work":
        async with OrbitClient.from_environment(os.environ) as client:
            return await _work(client, *arguments)
    settings = await with_subscription(load_consume_settings(os.environ))
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        LanePool(settings.dsn, 2, name="operator") as lanes,
    ):
        if name == "retention":
            return await _apply_retention(settings, client, lanes)
        change = {"retry": retry_results, "discard": discard_results}[name]
        return await _press(change, settings, client, lanes, *arguments)


def main():
    try:
        has_changed = asyncio.run(_call(*sys.argv[1:]))
    except Exception as error:
        if not type(error).__module__.startswith(("orbit.", "receiver.")):
            raise
        print(f"{type(error).__name__}: {error}", file=sys.stderr, flush=True)
        has_changed = False
    raise SystemExit(0 if has_changed else REFUSED)
