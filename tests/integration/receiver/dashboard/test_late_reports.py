"""The page of a review shows what the worker has reported after it had lost the task."""

import json

import pytest

from orbit.protocol import marker
from orbit.protocol.worker.attempt import Outcome
from tests.support.platform.reviews import Floor, sweep_leases
from tests.support.platform.rows import rows
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture
from tests.support.wire.worker_client import report

# ruff: noqa: F811 - the fixture


@pytest.mark.parametrize(
    ("outcome", "build_result", "is_done"),
    [
        (Outcome.SUCCEEDED, lambda _: "secret value", True),
        (Outcome.UNKNOWN, lambda _: "secret value", False),
        (Outcome.SUCCEEDED, lambda task_id: marker.build(task_id, "body"), False),
    ],
    ids=["success", "unknown", "exactly_once"],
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
