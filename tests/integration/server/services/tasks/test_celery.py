"""Orbit finds tasks by Celery's id, and counts those that are due."""

import pytest

from orbit.cli.misses import misses
from orbit.cli.selection import Kind, Selection
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.protocol.celery_names import name_of
from orbit.sdk import OrbitClient, TaskState
from orbit.sdk.task_ids import find_task
from orbit.server.records import celery, figures
from orbit.server.records.tables import tasks
from tests.integration.server.services.tasks.test_causes import credentials_of
from tests.support.database import admin
from tests.support.platform.nodes import fresh_credentials

pytestmark = pytest.mark.oceanbase


@pytest.fixture
async def client(node, credentials):
    async with OrbitClient(node.base_url, credentials_of(credentials)) as made:
        yield made


async def send(client, celery_id, handler="shop.charge", payload_version="celery", **labels):
    return (
        await client.submit(handler, {}, payload_version=payload_version, labels={"id": celery_id, **labels})
    ).task_id


async def found(client, celery_id):
    return [one.task_id for one in (await client.get_celery_history(celery_id)).tasks]


@pytest.mark.parametrize("celery_id", ["6f1c2a9e-4b7d-4e0a-9c35-d81b7f20a4c6", "f" * 32, '订单 "17" \\%'])
async def test_an_id_names_the_newest_of_its_own_runs(client, celery_id):
    runs = [await send(client, celery_id), await send(client, celery_id, arguments_sha256="0", task="shop.charge")]
    await send(client, celery_id, "celery.announce")
    await send(client, celery_id, payload_version="v1")
    await send(client, celery_id + "0")
    assert await found(client, celery_id) == runs
    assert (await find_task(client, celery_id)).task_id == runs[-1]
    assert (await find_task(client, runs[0])).task_id == runs[0]


@pytest.mark.parametrize("uuid", ["0b9c2a9e-4b7d-4e0a-9c35-d81b7f20a4c6", "0b9c2a9e4b7d4e0a9c35d81b7f20a4c6"])
async def test_a_uuid_is_found_in_capitals_unless_a_task_has_exactly_these(client, uuid):
    small = await send(client, uuid)
    assert (await find_task(client, uuid.upper())).task_id == small
    capitals = await send(client, uuid.upper())
    assert [(await find_task(client, one)).task_id for one in (uuid, uuid.upper())] == [small, capitals]


async def test_capitals_count_in_any_other_id(client):
    await send(client, "order-a")
    assert await find_task(client, "Order-A") is None


@pytest.mark.parametrize("name", ["shop.mail", "账单.扣款"])
async def test_a_name_selects_and_counts_all_calls_of_its_task_and_no_announcement(client, platform_dsn, name):
    own = name_of(name)
    calls = {await send(client, "1", one, task=own) for one in (own, "celery.large", "celery.other-queue")}
    await send(client, "1", "celery.announce", task=own)
    await send(client, "2", "celery.large", task="no name")
    selection = Selection(handlers=[name])
    waiting = (await client.list_tasks(TaskState.WAITING)).tasks
    assert {one.task_id for one in waiting if selection.has(one)} == calls
    assert misses(selection, [Kind.of_task(one) for one in waiting if one.handler != own]) == []

    await admin.sql(platform_dsn, f"UPDATE {tasks} SET state = 'NEEDS_REVIEW', error_code = 'LOST'")
    counted = {one.handler: one.open for one in (await client.list_task_causes()).causes}
    assert counted == {own: 3, "celery.announce": 1, "celery.large": 1}


async def test_another_application_does_not_find_it(client, node, platform_dsn):
    await send(client, "order-17")
    async with OrbitClient(node.base_url, credentials_of(await fresh_credentials(platform_dsn))) as stranger:
        assert await find_task(stranger, "order-17") is None


async def test_only_due_tasks_are_counted(client):
    for options in ({}, {"priority": 9}, {"concurrency_key": "a"}):
        await client.submit("mail", {}, **options)
        await client.submit("mail", {}, delay_s=3600, **options)
    await client.submit("reminder", {}, delay_s=3600)
    assert [(one.handler, one.count) for one in (await client.count_due_tasks()).kinds] == [("mail", 3)]


@pytest.mark.not_on_oceanbase
async def test_both_use_their_indexes(client, credentials, platform_dsn):
    await send(client, "order-17")
    values = {"member": '"id":"order-17"', "queue_id": credentials["queue_id"], "application_id": None}
    values |= {"handler": "shop.charge", "handler_version": "v1", "payload_version": "celery", "now": "2100-01-01"}

    async def plan(statement):
        explain = Statement(f"EXPLAIN FORMAT=TREE {statement.text}", statement.names)
        given = {name: values[name] for name in statement.names}
        return str(await pool.read(lambda tx: tx.fetch(explain, given), budget_s=5))

    async with LanePool(platform_dsn, 1, name="plans") as pool:
        assert f"Index lookup on {tasks} using ix_tasks_label_id" in await plan(celery.BY_INDEX)
        assert (await plan(figures.DUE)).count("Covering index range scan") == 2
