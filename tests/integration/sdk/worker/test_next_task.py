"""A report that also starts the next task, on a real platform."""

from dataclasses import replace

import pytest

from orbit.protocol.json.values import new_id
from orbit.sdk import Disposition, Finish, OrbitClient, Outcome, new_worker_registration
from tests.support.database.admin import sql
from tests.support.platform.clients import saved
from tests.support.sdk.working import working
from tests.support.wire.worker_client import TEXT


@pytest.fixture
async def client(node, credentials, tmp_path):
    async with OrbitClient(node.base_url, saved(tmp_path / "credentials.json", credentials)) as opened:
        yield opened


@pytest.fixture
def registration(client):
    return new_worker_registration(client.credentials.queue_id, 1, [TEXT])


@pytest.fixture
async def task_ids(client):
    """The payloads are as deep as allowed, because an answer nests them deeper than an assignment does."""
    payload = 1
    for _ in range(client.limits.content_depth):
        payload = [payload]
    versions = {"version": TEXT.handler_version, "payload_version": TEXT.payload_version}
    return [(await client.submit(TEXT.handler, payload, **versions)).task_id for _ in range(3)]


async def first_report(connection, *, started=True):
    attempt = (await connection.next_assignment()).attempt
    if started:
        await connection.start(new_id(), attempt)
    return Finish(attempt=attempt, outcome=Outcome.SUCCEEDED, start_next=True)


async def states(client, task_ids):
    return [(await client.get_task(one)).state for one in task_ids]


async def test_each_report_starts_one_task_which_leaves_the_same_events_as_any(
    client, registration, task_ids, platform_dsn
):
    async with working(client, registration, capacity=1) as connection:
        report = await first_report(connection)
        for task_id in task_ids[1:]:
            started = (await connection.finish(new_id(), report)).next
            assert started.task.task_id == task_id
            assert started.start.lease.execution_deadline() is not None
            assert (await connection.renew(new_id(), started.attempt)).lease.active
            report = replace(report, attempt=started.attempt)
        assert (await connection.finish(new_id(), report)).next is None
    assert await states(client, task_ids) == ["SUCCEEDED"] * 3
    query = "SELECT task_version, event_type FROM events WHERE task_id = %s ORDER BY task_version"
    usual, *others = [await sql(platform_dsn, query, one) for one in task_ids]
    assert (len(usual), others) == (4, [usual, usual])


async def test_a_repeated_report_gets_the_same_task_with_its_current_lease(client, registration, task_ids):
    message_id = new_id()
    async with working(client, registration, capacity=1) as connection:
        report = await first_report(connection)
        first = (await connection.finish(message_id, report)).next
        assert (await connection.finish(new_id(), report)).next is None
    async with working(client, registration, capacity=None) as connection:
        again = (await connection.finish(message_id, report)).next
        assert (again.task, again.attempt, again.start.receipt) == (first.task, first.attempt, first.start.receipt)
        assert again.start.lease.execution_deadline() is not None
        await client.cancel_task(task_ids[1])
        assert (await connection.finish(message_id, report)).next.start.lease.execution_deadline() is None
    assert await states(client, task_ids) == ["SUCCEEDED", "RUNNING", "WAITING"]


@pytest.mark.parametrize("drain", [False, True])
async def test_a_worker_without_capacity_or_in_a_drain_gets_no_task(client, registration, task_ids, drain):
    async with working(client, registration, capacity=1) as connection:
        report = await first_report(connection)
        await connection.capacity(new_id(), sequence=2, capacity=int(drain), drain=drain)
        assert (await connection.finish(new_id(), report)).next is None
    assert await states(client, task_ids) == ["SUCCEEDED", "WAITING", "WAITING"]


async def test_a_report_that_does_not_count_or_does_not_ask_starts_nothing(client, registration, task_ids):
    async with working(client, registration, capacity=1) as connection:
        report = await first_report(connection, started=False)
        early = await connection.finish(new_id(), report)
        assert (early.disposition, early.next) == (Disposition.EVIDENCE_ONLY, None)
        await connection.start(new_id(), report.attempt)
        assert (await connection.finish(new_id(), replace(report, start_next=False))).next is None
        assert (await connection.next_assignment()).task.task_id == task_ids[1]
