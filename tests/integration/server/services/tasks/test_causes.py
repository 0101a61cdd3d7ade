"""A real worker fails in several ways, and Orbit says why."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest
from msgspec import UNSET, Raw

from orbit.sdk import (
    Credentials,
    HTTPError,
    OrbitClient,
    Resolution,
    ResolveTask,
    TaskState,
    WorkerFailure,
    WorkerRunner,
)
from tests.support.platform.nodes import fresh_credentials

pytestmark = pytest.mark.oceanbase

HERE = "tests/integration/server/services/tasks/test_causes.py"


@dataclass
class Flip:
    flip_id: int


def flip(payload: Flip):
    if payload.flip_id == 1:
        raise KeyError("private")
    if payload.flip_id == 2:
        raise WorkerFailure("DECLINED", details={"exception": "private", "number": Raw(b"1e400")})
    raise WorkerFailure("DECLINED", details={"exception": "private"})


RAISED = f"KeyError at {HERE}:{flip.__code__.co_firstlineno + 2}"


def credentials_of(content):
    return Credentials.from_environment({"ORBIT_TOKEN": content["token"], "ORBIT_QUEUE_ID": content["queue_id"]})


@asynccontextmanager
async def working(node, credentials):
    runner = WorkerRunner()
    runner.handler("flip")(flip)
    given = credentials_of(credentials)
    async with OrbitClient(node.base_url, given) as client:
        running = asyncio.create_task(runner.run(client))
        try:
            yield client
        finally:
            await runner.halt()
            await running


async def ended(client, payload):
    return await (await client.submit("flip", payload)).wait(30)


async def test_tasks_are_counted_by_cause_and_those_with_a_retry_are_told_apart(node, credentials, caplog):
    async with working(node, credentials) as client:
        payloads = [{"flip_id": 1}] * 3 + [{"flip_id": 2}, {"flip_id": 3}, {"flip": "private"}]
        first, second, *_ = [await ended(client, one) for one in payloads]
        await client.pause_queue(credentials["queue_id"])
        await client.retry_task("again", first.task_id)
        decided = ResolveTask(outcome=Resolution.FAILED, error_code="BY_HAND", evidence=Raw(b'"seen"'))
        await client.resolve_task("decided", second.task_id, decided)
        counted = await client.list_task_causes()
        listed = (await client.list_tasks(TaskState.NEEDS_REVIEW)).tasks
        waiting = (await client.list_tasks(TaskState.WAITING)).tasks
        later = datetime.fromisoformat(listed[0].updated_at) + timedelta(microseconds=1)
        assert (await client.list_tasks(TaskState.NEEDS_REVIEW, since=later.astimezone(UTC))).tasks == listed[1:]
        (attempt,) = (await client.list_attempts(first.task_id)).attempts
    assert [(one.state, one.cause, one.open, one.retried) for one in counted.causes] == [
        ("NEEDS_REVIEW", RAISED, 1, 1),
        ("FAILED", "DECLINED", 2, 0),
        ("FAILED", "BY_HAND", 1, 0),
        ("FAILED", "INVALID_PAYLOAD at $.flip_id", 1, 0),
    ]
    assert counted.incomplete == []
    assert [(one.cause, one.retried) for one in listed + waiting] == [(RAISED, True), (RAISED, False), (UNSET, UNSET)]
    assert "$.flip_id" in caplog.text
    assert "private" not in caplog.text + bytes(attempt.result).decode()


async def test_a_refused_worker_learns_the_permission_and_its_option(node, platform_dsn):
    weak = await fresh_credentials(platform_dsn, worker_access=False)
    runner = WorkerRunner()
    runner.handler("flip")(flip)
    async with OrbitClient(node.base_url, credentials_of(weak)) as client:
        with pytest.raises(HTTPError, match=r"workers:con.*--worker-access"):
            await runner.run(client)
