"""`receiver work` with its own node: the child's life, its token and its connections."""

import os
import signal
from asyncio import to_thread
from pathlib import Path

import httpx
import pytest

from tests.support.processes.waiting import eventually, is_alive
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.embedded import APP, command_line, node_of
from tests.support.receiver.fixtures.process import message

pytestmark = pytest.mark.older_mysql

CONNECTIONS = "SELECT COUNT(*) AS open FROM performance_schema.processlist WHERE user = %s"


async def charged(embedded, *keys):
    """Commit a task for each key, and wait for both rows that it leads to."""
    await embedded.commit(*(jobs.charge.statement(jobs.Charge(100), key=key) for key in keys))
    wanted = {*keys, *(f"mail-{key}" for key in keys)}
    return await eventually(embedded.notes, lambda notes: wanted <= {key for key, _ in notes})


async def until_ended(pid):
    await eventually(lambda: to_thread(is_alive, pid), lambda alive: not alive)


@pytest.mark.older_mysql(ci=True)
async def test_a_killed_node_is_started_again_and_ends_with_a_killed_worker(embedded):
    async with embedded.working("--processes") as worker:
        await charged(embedded, "before")
        os.kill(first := node_of(worker.pid), signal.SIGKILL)
        assert [key for key, _ in await charged(embedded, "after")] == ["after", "before", "mail-after", "mail-before"]
        second = node_of(worker.pid)
        assert second not in {first, None}
        (ended,) = await worker.logged(message("the embedded node has ended"))
        assert ended["exit_code"] == -signal.SIGKILL
        worker.send(signal.SIGKILL)
        await until_ended(second)


@pytest.mark.long
async def test_the_node_outlasts_the_drain_if_it_gets_the_signal_too(embedded, tmp_path):
    await embedded.commit(jobs.block.statement(str(tmp_path), key="slow"))
    async with embedded.working() as worker:
        await eventually(lambda: to_thread((tmp_path / "begun").exists))
        os.kill(node := node_of(worker.pid), signal.SIGTERM)
        worker.send(signal.SIGTERM)
        await worker.logged(message("draining"))
        (tmp_path / "go").touch()
        assert (await worker.ended())[0] == 0
    assert not is_alive(node)
    assert not [line for line in worker.log if line["level"] == "error"]
    assert await embedded.sql("SELECT state FROM orbit_tasks") == [{"state": "SUCCEEDED"}]


@pytest.mark.medium
async def test_the_token_is_needed_and_is_left_nowhere(embedded, tmp_path):
    app, report = "tests.support.receiver.apps.node_token_jobs:app", tmp_path / "report"
    for _ in range(2):
        async with embedded.working("--log-level", "DEBUG", app=app, SPY_REPORT=str(report)) as worker:
            await eventually(lambda: to_thread(report.exists))
            url, token, environment = report.read_text().split("\n", 2)
            node = node_of(worker.pid)
            seen = [environment, command_line(node), Path(f"/proc/{node}/environ").read_bytes()]
            async with httpx.AsyncClient(base_url=url) as client:
                statuses = [
                    (await client.get("/v1/subscriptions", headers={"Authorization": f"Bearer {one}"})).status_code
                    for one in (token, "A" * 43, "0" * 64)
                ]
            worker.send(signal.SIGTERM)  # after a kill, the schedule would wait for the lease of its last task
            await worker.ended()
        report.unlink()
        assert statuses == [200, 401, 401]
        assert token not in repr([*seen, worker.log, worker.noise])
    assert await embedded.sql("SELECT token_sha256 FROM orbit_credentials") == [{"token_sha256": "0" * 64}]


@pytest.mark.long
async def test_two_workers_share_the_work_with_16_connections_each(embedded):
    keys = [f"order-{number}" for number in range(300)]
    most = 0

    async def notes():
        nonlocal most
        most = max(most, (await embedded.sql(CONNECTIONS, embedded.dsn.user))[0]["open"])
        return await embedded.notes()

    async with embedded.working("--concurrency", "32") as one, embedded.working("--concurrency", "32") as other:
        await embedded.commit(*(jobs.charge.statement(jobs.Charge(100), key=key) for key in keys))
        found = await eventually(notes, lambda found: len(found) >= 2 * len(keys), within_s=120)
    assert [key for key, _ in found] == sorted([*keys, *(f"mail-{key}" for key in keys)])
    assert 0 < most <= 2 * 16
    assert not [line for line in one.log + other.log if line["level"] == "error"]
    assert len(await embedded.sql("SELECT DISTINCT instance_id FROM orbit_attempts")) == 2
    (status,) = await ran("status", variables=embedded.variables | {"RECEIVER_HANDLER": APP})
    assert status.code == 0, status
