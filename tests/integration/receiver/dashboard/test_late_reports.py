"""The page of a review shows what the worker has reported after it had lost the task."""

import json
from asyncio import to_thread

import pytest

from orbit.protocol import marker
from orbit.protocol.worker.attempt import Outcome
from tests.integration.receiver.embedded.test_page import ANY_PORT, visitor
from tests.support.platform.reviews import Floor, sweep_leases
from tests.support.platform.rows import rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps.failing_jobs import linger
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures
from tests.support.wire.worker_client import report

# ruff: noqa: F811 - the fixtures

CELERY_APP = "tests.support.receiver.celery_apps.failing_jobs:celery"


@pytest.mark.parametrize(
    ("outcome", "build_result", "is_done"),
    [
        (Outcome.SUCCEEDED, lambda _: "secret value", True),
        (Outcome.UNKNOWN, lambda _: "secret value", False),
        (Outcome.SUCCEEDED, lambda task_id: marker.build(task_id, "body"), False),
    ],
    ids=["success", "unknown", "hand-back"],
)
async def test_a_late_success_is_shown(desk, node, api, outcome, build_result, is_done):
    async with Floor.open(node.base_url, api) as queue:
        attempt = (await queue.running()).attempt
        await rows(node, "UPDATE attempts SET lease_until = leased_at WHERE attempt_id = :id", id=attempt.attempt_id)
        await sweep_leases(node)
        await queue.worker.finish(report(attempt, outcome, result=json.dumps(build_result(attempt.task_id))))
        assert (await queue.attempts(attempt.task_id))[0]["evidence"]
    await desk.until(**{attempt.task_id: "needs_review"})
    text = (await desk.open(f"task?id={attempt.task_id}")).text
    assert ("has finished it" in text, "Reported a success" in text) == (is_done, is_done)
    assert "secret value" not in text
    for selection in (f"run:{attempt.task_id}=on", "all=on&state=needs_review"):
        assert ("has finished it" in (await desk.open(f"change?do=retry&{selection}")).text) == is_done


@pytest.mark.long
async def test_so_is_that_of_a_celery_task_with_an_embedded_orbit(embedded, tmp_path, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", embedded.dsn.render())
    (gate := tmp_path / "broken").touch()
    async with (
        embedded.working("--page", ANY_PORT, app=CELERY_APP, BROKEN=str(gate)) as worker,
        visitor(worker) as client,
    ):
        await to_thread(linger.apply_async, task_id="slow")
        await eventually(lambda: client.get("/task?id=slow"), lambda answer: "state running" in answer.text)
        await embedded.sql("UPDATE orbit_attempts SET lease_until = leased_at")
        await eventually(lambda: client.get("/task?id=slow"), lambda answer: "needs a review" in answer.text)
        gate.unlink()
        await eventually(lambda: client.get("/task?id=slow"), lambda answer: "has finished it" in answer.text)
