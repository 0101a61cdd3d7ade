"""Standard streams that are closed, or whose reader has stopped: the work goes on, and a signal ends it in time."""

from __future__ import annotations

import asyncio
import fcntl
import os
import sys
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from orbit.sandbox.mysql.ports import free_port
from tests.support.checkout import ROOT
from tests.support.receiver.fixtures.process import cancelled_task, receiver_variables, subscribe, until_deliveries

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase

PIPE_BYTES = 4096
"""The smallest pipe. It is full after about ten lines of a log."""
STOP_S = 20.0


@asynccontextmanager
async def started(
    *command: str, variables: Mapping[str, str], redirection: str = ""
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Start a command whose stderr nobody reads. The end of the context kills it if it still runs."""
    reading, writing = os.pipe()
    fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    try:
        process = await asyncio.create_subprocess_exec(
            *("sh", "-c", f'exec "$0" "$@" {redirection}', sys.executable, *command),
            cwd=ROOT,
            env={"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **variables},
            stderr=writing,
        )
    finally:
        os.close(writing)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
        os.close(reading)


async def ended(process: asyncio.subprocess.Process) -> int:
    """Send SIGTERM. Return the exit code."""
    process.terminate()
    async with asyncio.timeout(STOP_S):
        return await process.wait()


@pytest.mark.long
@pytest.mark.parametrize("redirection", ["", "2>&-"], ids=["nobody reads stderr", "stderr is closed"])
async def test_a_receiver_stores_events_and_ends_with_0(
    tmp_path: Path,
    receiver: ReceiverDatabase,
    node: Node,
    credentials: dict[str, Any],
    api: Api,
    platform_dsn: DSN,
    redirection: str,
) -> None:
    subscription_id = await subscribe(api)
    for _ in range(30):
        await cancelled_task(api)
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    async with started("cmd/receiver", "consume", variables=variables, redirection=redirection) as process:
        await until_deliveries(platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"})
        assert await ended(process) == 0


@pytest.mark.long
async def test_a_node_without_stdout_answers_although_nobody_reads_its_log(platform_dsn: DSN) -> None:
    port = free_port()
    variables = {"ORBIT_MYSQL_DSN": platform_dsn.render()}
    command = ("cmd/orbit", "serve", "--listen", f"127.0.0.1:{port}")
    async with (
        started(*command, variables=variables, redirection=">&-") as process,
        httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", trust_env=False) as client,
    ):
        async with asyncio.timeout(60):
            while not await listens(client):
                assert process.returncode is None, process.returncode
                await asyncio.sleep(0.05)
        # Each of them is one line in the log.
        answers = [await client.get("/v1/queues") for _ in range(50)]
        assert {answer.status_code for answer in answers} == {401}
        assert await ended(process) == 0


async def listens(client: httpx.AsyncClient) -> bool:
    try:
        return (await client.get("/livez")).is_success
    except httpx.ConnectError:
        return False
