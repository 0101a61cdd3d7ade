"""Processes that something holds back: they end nevertheless, with the documented code."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.json.values import new_id
from orbit.sdk import OrbitClient
from tests.support.checkout import ROOT
from tests.support.platform.clients import saved, task
from tests.support.processes.waiting import until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping
    from pathlib import Path

    from tests.support.platform.nodes import Node

WAIT_S = 60.0

WORKER = """
import asyncio, os, pathlib, sys, threading, time
from orbit.sdk import WorkerRunner

runner = WorkerRunner()

async def ignore_cancellation():
    while True:
        try:
            await asyncio.sleep(3600)
        except asyncio.CancelledError:
            pass

async def wait_for_a_thread():
    await asyncio.to_thread(time.sleep, 3600)

async def block_the_loop():
    time.sleep(3600)

async def leave_a_thread():
    threading.Thread(target=time.sleep, args=(3600,)).start()

async def tell_when_confirmed():
    await runner.until(lambda counts: counts.confirmed == 1)
    pathlib.Path(os.environ["CONFIRMED"]).touch()

@runner.handler("text.normalize", version="v1", payload_version="v1")
async def handler(payload: object) -> None:
    globals()["telling"] = asyncio.create_task(tell_when_confirmed())
    print("called", file=sys.stderr, flush=True)
    await globals()[sys.argv[1]]()

raise SystemExit(runner.main(drain_s=1.0))
"""
"""Its drain is too short for a report, so a test that expects one waits for the file $CONFIRMED before the signal."""


@asynccontextmanager
async def started(
    *command: str, variables: Mapping[str, str], program: tuple[str, ...] = ()
) -> AsyncIterator[asyncio.subprocess.Process]:
    """A process of this project. The end of the context kills it if it still runs."""
    process = await asyncio.create_subprocess_exec(
        *((*program, *command, sys.executable) if program else (sys.executable, *command)),
        cwd=ROOT,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **variables},
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        async with asyncio.timeout(WAIT_S):
            yield process
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def says(process: asyncio.subprocess.Process, what: bytes) -> None:
    """Read stderr up to a line that contains this."""
    assert process.stderr is not None
    while what not in (line := await process.stderr.readline()):
        assert line, "it ended before"


@pytest.mark.parametrize(
    ("handler", "drained"),
    [
        pytest.param("ignore_cancellation", False, marks=pytest.mark.long),
        pytest.param("wait_for_a_thread", True, marks=pytest.mark.long),
        ("block_the_loop", False),
        pytest.param("leave_a_thread", True, marks=pytest.mark.long),
    ],
)
async def test_a_worker_ends_whatever_its_handler_does(
    node: Node, credentials: dict[str, Any], tmp_path: Path, handler: str, drained: bool
) -> None:
    known = saved(tmp_path / "credentials.json", credentials)
    confirmed = tmp_path / "confirmed"
    variables = {
        "ORBIT_URL": node.base_url,
        "ORBIT_CREDENTIALS_FILE": str(tmp_path / "credentials.json"),
        "CONFIRMED": str(confirmed),
    }
    async with (
        OrbitClient(node.base_url, known) as client,
        started("-c", WORKER, handler, variables=variables) as process,
    ):
        task_id = (await client.submit_task(new_id(), task(client))).task.task_id
        await says(process, b"called")
        if handler == "wait_for_a_thread":
            await client.cancel_task(task_id)  # This ends the handler, but not its thread.
        if drained:
            await until(confirmed.exists)
        process.send_signal(signal.SIGTERM)
        out, _ = await process.communicate()
    assert out.startswith(f"worker_drained={str(drained).lower()} started=1 ".encode())
    assert out.count(b"\n") == 1
    assert process.returncode == (0 if drained else 1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("redirection", "code", "says"),
    [
        (">/dev/full", 1, b"standard output cannot be written: No space left on device"),
        (">&- 2>&-", 0, b""),
    ],
)
async def test_a_worker_whose_streams_are_closed_or_full_ends_with_a_documented_code(
    node: Node, credentials: dict[str, Any], tmp_path: Path, redirection: str, code: int, says: bytes
) -> None:
    known = saved(tmp_path / "credentials.json", credentials)
    variables = {
        "ORBIT_URL": node.base_url,
        "ORBIT_CREDENTIALS_FILE": str(tmp_path / "credentials.json"),
        "WORKER": WORKER,
        "CONFIRMED": str(tmp_path / "confirmed"),
    }
    shell = f'exec "$0" -c "$WORKER" leave_a_thread {redirection}'
    async with (
        OrbitClient(node.base_url, known) as client,
        started(shell, variables=variables, program=("sh", "-c")) as process,
    ):
        await client.submit_task(new_id(), task(client))
        await until((tmp_path / "confirmed").exists)
        process.send_signal(signal.SIGTERM)
        _, err = await process.communicate()
    assert process.returncode == code, err
    assert says in err
    assert b"Traceback" not in err


SILENT = """
import socket, sys, time

def getaddrinfo(*_, **__):
    print("asked", file=sys.stderr, flush=True)
    time.sleep(3600)

socket.getaddrinfo = getaddrinfo
from orbit.launch import receiver
receiver()
"""


@pytest.mark.long
@pytest.mark.parametrize(("command", "code"), [("consume", 0), ("demo", 130)])
async def test_a_name_server_that_does_not_answer_does_not_hold_back_the_end(command: str, code: int) -> None:
    variables = {
        "ORBIT_URL": "https://orbit.test",
        "ORBIT_TOKEN": "t" * 43,
        "ORBIT_QUEUE_ID": "a" * 32,
        "ORBIT_SUBSCRIPTION_ID": "a" * 32,
        "ORBIT_RECEIVER_DSN": "mysql://user:password@mysql.test/receiver",
    }
    async with started("-c", SILENT, command, variables=variables) as process:
        await says(process, b"asked")
        process.send_signal(signal.SIGTERM)
        await process.communicate()
    assert process.returncode == code
