"""The names of workers, queues and people in the commands, with a real worker."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from orbit.sdk import OrbitClient, TaskState, new_operation_key
from orbit.sdk.runner.service import registry_of
from receiver import App
from tests.integration.server.services.tasks.test_causes import credentials_of
from tests.support.processes.waiting import eventually
from tests.support.wire.worker_client import WorkerClient, registration

NAME = '<b>邮件 "1"\x1b@host'


@pytest.fixture
async def client(node, credentials):
    async with OrbitClient(node.base_url, credentials_of(credentials)) as made, asyncio.timeout(60):
        yield made


@asynccontextmanager
async def working(client):
    app = App()
    registry_of(app).name = NAME
    for name in ("bulk", "mail"):

        @app.task(name, queue_name=name)
        async def nothing() -> None:
            pass

    running = asyncio.create_task(app.run(client))
    try:
        await eventually(client.list_workers, lambda found: NAME in [one.name for one in found.workers])
        yield
    finally:
        await app.stop()
        await running


async def test_a_queue_name_stays_paused_over_a_restart_and_the_commands_name_the_worker(orbit, client):
    async with working(client):
        pass
    assert (await client.list_workers()).workers == []
    unknown = await orbit("queue", "pause", "-Q", "Bulk")
    assert (unknown.code, "bulk, mail" in unknown.err) == (1, True)
    paused = await orbit("queue", "pause", "-Q", "bulk")
    assert (list(paused.lines()[0].items())[-1], paused.err) == (("paused_names", '["bulk"]'), "")

    held = await client.submit("bulk", {}, priority=9)
    async with working(client):
        await (await client.submit("mail", {})).wait()
        assert (await held.read()).state is TaskState.WAITING
        assert "paused_names" not in (await orbit("queue", "resume", "-Q", "bulk")).lines()[0]
        await held.wait()

    ending = f" worker={json.dumps(NAME, ensure_ascii=False)}"
    for command in (("show", held.task_id), ("history", held.task_id), ("list", "--state", "succeeded")):
        assert (await orbit("task", *command)).out.splitlines()[0].endswith(ending), command


async def test_a_pause_says_that_a_worker_without_a_description_ignores_it(orbit, client, node, credentials):
    async with working(client):
        pass
    async with WorkerClient.open(node.base_url, credentials["token"], registration(credentials["queue_id"])):
        paused = await orbit("queue", "pause", "-Q", "mail")
    assert (paused.code, "ignore this pause" in paused.err) == (0, True)


async def test_the_audit_has_the_person_and_another_one_can_repeat_the_operation(orbit, client, node, credentials):
    task, key, person = await client.submit("bulk", {}), new_operation_key(), "爱丽丝 %41\r\n" + "x" * 300
    async with (
        OrbitClient(node.base_url, client.credentials, on_behalf_of=person) as alice,
        OrbitClient(node.base_url, client.credentials, on_behalf_of="bob") as bob,
    ):
        await alice.cancel_task(task.task_id)
        assert [(await one.retry_task(key, task.task_id)).created for one in (alice, bob, client)] == [
            True,
            False,
            False,
        ]
    records = (await orbit("task", "history", task.task_id, "--json")).objects()
    found = [
        (one["action"], one["actor"], one["by"], one["details"]["by"]) for one in records if one["record"] == "audit"
    ]
    actor, by = credentials["credential_id"], person[:255]
    assert found == [("task.cancel", actor, by, by), ("task.retry", actor, by, by)]
