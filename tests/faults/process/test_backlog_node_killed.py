"""The only node is killed while `receiver work` works through a backlog. Every result is still stored, and once."""

from __future__ import annotations

import signal

import pytest

from tests.support.database.admin import sql
from tests.support.open_rows import open_rows
from tests.support.platform.nodes import NodeProcess
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import backlog_jobs
from tests.support.receiver.apps.backlog_jobs import GATE, TASKS
from tests.support.receiver.fixtures.notes_shop import shop  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess, receiver_variables

KILL_AFTER = 30
PATIENCE_S = 150
"""Five leases of a task or a delivery. The kill itself can cost one of each."""


@pytest.mark.oceanbase
@pytest.mark.long
@pytest.mark.timeout(3 * PATIENCE_S)
async def test_a_backlog_with_retries_and_a_key_survives_a_killed_node(
    tmp_path,
    platform_dsn,
    credentials,
    receiver,
    shop,  # noqa: F811 - the fixture
):
    async def stored() -> int:
        return (await shop.sql("SELECT COUNT(*) AS notes FROM notes"))[0]["notes"]

    gate = tmp_path / "gate"
    async with NodeProcess(platform_dsn) as node:
        variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
        variables[GATE] = str(gate)
        async with ReceiverProcess("work", f"{backlog_jobs.__name__}:app", variables=variables) as process:
            await shop.commit(*backlog_jobs.backlog())
            try:
                await eventually(stored, lambda count: count >= KILL_AFTER, within_s=PATIENCE_S)
                assert await node.kill() == -signal.SIGKILL
                unfinished = await sql(platform_dsn, "SELECT 1 FROM tasks WHERE state <> 'SUCCEEDED' LIMIT 1")
                assert unfinished, "the node was to die while it had tasks"
                gate.touch()
                await node.start()
                await eventually(stored, lambda count: count >= TASKS, within_s=PATIENCE_S)
            except AssertionError:
                print(await open_rows(platform_dsn, receiver.dsns.admin))
                print("== log of the node", "".join(node.log), sep="\n")
                troubles = [line for line in process.log if line["level"] != "info"]
                print("== log of the receiver", *troubles, *process.noise, sep="\n")
                raise
    assert await shop.notes() == sorted((f"task-{number}", str(number)) for number in range(1, TASKS + 1))
