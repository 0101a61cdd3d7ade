"""A worker that waits for `exactly_once` bodies loses no attempt, even if its receiver never has room."""

import pytest

from orbit.sdk import OrbitClient
from receiver import App
from receiver.app.gate import gate_of
from receiver.exactly_once.back_pressure import BackPressure
from tests.support.platform.clients import saved
from tests.support.processes.waiting import until
from tests.support.sdk.runners import counted, running


@pytest.mark.parametrize("reason", ["drain", "time limit"])
async def test_a_held_report_goes_before_its_attempt_would_be_lost(node, api, credentials, tmp_path, reason):
    app = App()
    app.task("text.normalize", exactly_once=True)(lambda payload: None)
    gate_of(app).back_pressure = pressure = BackPressure(1, clock=lambda: 0.0)
    retry = {"attempt_timeout_ms": 4000 if reason == "time limit" else 300_000}
    ids = [(await api.submit(retry=retry)).json()["task"]["task_id"] for _ in range(3)]
    async with OrbitClient(node.base_url, saved(tmp_path / "c.json", credentials)) as client:
        async with running(app, client, stop_s=300):
            await until(lambda: pressure._waiting == 1)
            await counted(app, lambda counts: counts.confirmed == (3 if reason == "time limit" else 2))
        tasks = [await client.get_task(task_id) for task_id in ids]
    assert [(task.state, task.attempt_count) for task in tasks] == [("SUCCEEDED", 1)] * 3
