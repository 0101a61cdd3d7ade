"""Celery's remote control with an embedded Orbit."""

from asyncio import to_thread

import pytest

from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import remote_control_jobs as jobs


@pytest.mark.long
async def test_a_worker_answers_and_a_shutdown_is_not_repeated_after_its_restart(embedded, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", embedded.dsn.render())
    control = jobs.app.control
    for _ in range(2):
        async with embedded.working("-n", "w@one", app=f"{jobs.__name__}:app") as process:
            await eventually(lambda: to_thread(control.ping, ["w@one"]))
            assert await to_thread(jobs.ask().active) == {"w@one": []}
            assert "draining" not in [line["message"] for line in process.log]
            (reply,) = await to_thread(control.broadcast, "shutdown", reply=True, limit=1, timeout=30)
            assert "ok" in reply["w@one"]
            assert (await process.ended())[0] == 0
