"""Several pages of tasks are retried by a command that is killed and repeated, beside a real worker and receiver."""

import asyncio
import signal
from collections import Counter

import pytest

from orbit.cli.pages import PAGE
from orbit.sdk import RESULT_EVENT_TYPES, Credentials, OrbitClient, WorkerRunner
from tests.support.database.admin import named_rows
from tests.support.processes.shell import Shell
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables, subscribe

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

EACH = 4 * PAGE
"""The tasks of each cause. The first command is killed after a quarter, so it is far from its end."""
WITHIN_S = 300


async def test_a_killed_and_repeated_command_retries_each_task_of_one_cause_once(
    tmp_path, node, api, credentials, platform_dsn, receiver
):
    repaired = False

    async def work(number):
        if number >= EACH:
            raise ValueError
        if not repaired or number % 5 == 0:
            raise KeyError
        return number

    async def count(condition):
        return (await named_rows(platform_dsn, f"SELECT COUNT(*) AS n FROM tasks WHERE {condition}"))[0]["n"]

    async def until_tasks(condition, least):
        await eventually(lambda: count(condition), lambda found: found >= least, within_s=WITHIN_S)

    runner = WorkerRunner()
    runner.handler("text.normalize")(work)
    orbit, command = Shell(tmp_path, node.base_url, credentials), ("task", "retry", "--all", "--cause", "KeyError")
    subscription_id = await subscribe(api, event_types=sorted(RESULT_EVENT_TYPES))
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    given = Credentials.from_environment({"ORBIT_TOKEN": credentials["token"], "ORBIT_QUEUE_ID": api.queue_id})
    async with ReceiverProcess("consume", variables=variables) as process, OrbitClient(node.base_url, given) as client:
        await process.logged(message("consuming"))
        working = asyncio.create_task(runner.run(client))
        try:
            for start in (0, EACH):
                await api.submit_many(*((f"n-{one}", api.task(payload=one)) for one in range(start, start + EACH)))
            await until_tasks("state = 'NEEDS_REVIEW'", 2 * EACH)
            repaired = True

            async with orbit.open(*command) as killed:
                await until_tasks("retry_of IS NOT NULL", EACH // 4)
                killed.kill()
                assert await killed.wait() == -signal.SIGKILL
            assert await count("retry_of IS NOT NULL") < EACH
            await until_tasks("retry_of IS NOT NULL AND state = 'NEEDS_REVIEW'", 1)
            async with orbit.open(*command) as repeated, asyncio.timeout(WITHIN_S):
                _, said = await repeated.communicate()
            assert (repeated.returncode, b"add --again" in said) == (0, True), said

            await until_tasks("state IN ('NEEDS_REVIEW', 'SUCCEEDED')", 3 * EACH)
            assert (await orbit(*command)).out.startswith("retried=0 changed_meanwhile=0 ")
            stored = await eventually(
                lambda: receiver.sql("SELECT JSON_VALUE(event, '$.task_id') AS task_id FROM receiver_inbox"),
                lambda found: len(found) >= 3 * EACH,
                within_s=WITHIN_S,
            )
        finally:
            await runner.halt()
            await working

    tasks = await named_rows(platform_dsn, "SELECT task_id, retry_of, payload, state FROM tasks")
    of_cause = [one["task_id"] for one in tasks if one["retry_of"] is None and int(one["payload"]) < EACH]
    made = [one for one in tasks if one["retry_of"] is not None]
    assert Counter(one["retry_of"] for one in made) == Counter(of_cause)
    assert Counter(one["state"] for one in made) == {"SUCCEEDED": EACH * 4 // 5, "NEEDS_REVIEW": EACH // 5}
    assert Counter(one["task_id"] for one in stored) == Counter(one["task_id"] for one in tasks)
