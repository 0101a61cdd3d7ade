"""SIGTERM at each 50 ms of the start, also to process 1 of a container: none is lost, and the exit code is right."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.checkout import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

pytestmark = pytest.mark.long

ID = "a" * 32
STEP_S = 0.05
WAIT_S = 30.0
TERM = 1 << (signal.SIGTERM - 1)
AS_PROCESS_1 = ("unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child")


@pytest.fixture
def silent() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0), backlog=100) as server:
        server.setblocking(False)
        yield server


@pytest.fixture
def settings(silent: socket.socket) -> dict[str, str]:
    """An Orbit and a MySQL that accept connections and say nothing, so that no start ends by itself."""
    port = silent.getsockname()[1]
    return {
        "ORBIT_URL": f"http://127.0.0.1:{port}",
        "ORBIT_TOKEN": "t" * 43,
        "ORBIT_QUEUE_ID": ID,
        "ORBIT_SUBSCRIPTION_ID": ID,
        "ORBIT_RECEIVER_DSN": f"mysql://user:password@127.0.0.1:{port}/receiver",
        "ORBIT_MYSQL_DSN": f"mysql://user:password@127.0.0.1:{port}/orbit",
    }


def may_be_process_1() -> bool:
    """Whether this machine allows a new process namespace."""
    try:
        return subprocess.run([*AS_PROCESS_1, "true"], capture_output=True, check=False).returncode == 0
    except OSError:
        return False


async def stopped(command: str, settings: dict[str, str], after_s: float, prefix: tuple[str, ...]) -> int:
    """Start a command, and send SIGTERM so long after it handles signals. Return its exit code."""
    process = await asyncio.create_subprocess_exec(
        *(*prefix, sys.executable, *command.split()),
        cwd=ROOT,
        env={"PATH": os.environ["PATH"], **settings},
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
    )
    try:
        async with asyncio.timeout(WAIT_S):
            while (pid := handles_signals(process.pid, child=bool(prefix))) is None:
                assert process.returncode is None
                await asyncio.sleep(0.002)
            await asyncio.sleep(after_s)
            os.kill(pid, signal.SIGTERM)
            return await process.wait()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


def handles_signals(pid: int, *, child: bool) -> int | None:
    """Return the id of the command's process if it has a handler for SIGTERM."""
    if child:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        if not children:
            return None
        pid = int(children[0])
    caught = Path(f"/proc/{pid}/status").read_text().partition("SigCgt:")[2].split()[0]
    return pid if int(caught, 16) & TERM else None


@pytest.mark.parametrize(
    ("command", "steps", "code"),
    [
        ("cmd/receiver consume", range(11), 0),
        ("cmd/orbit serve --listen 127.0.0.1:0", range(0, 11, 5), 0),
        ("cmd/orbit worker examples.worker:runner", range(0, 11, 2), 0),
        ("cmd/orbit task list", (0, 5), 130),
        ("cmd/receiver init", (0, 5), 130),
        ("cmd/orbit-sandbox run -- true", (0,), 143),
    ],
)
async def test_a_signal_during_the_start_ends_it_with_a_documented_code(
    settings: dict[str, str], command: str, steps: Sequence[int], code: int
) -> None:
    prefix = AS_PROCESS_1 if await asyncio.to_thread(may_be_process_1) else ()
    codes = [await stopped(command, settings, step * STEP_S, prefix) for step in steps]
    assert codes == [code] * len(steps)


async def test_a_signal_while_a_workers_module_is_imported_ends_the_worker(
    settings: dict[str, str], tmp_path: Path
) -> None:
    """The imports of the user's own libraries can take longer than everything else."""
    (tmp_path / "slow.py").write_text(
        "import os, signal\nfrom orbit.sdk import WorkerRunner\n"
        "os.kill(os.getpid(), signal.SIGTERM)\nrunner = WorkerRunner()\n"
        "@runner.handler('a', version='v1', payload_version='v1')\ndef handler(payload): ...\n"
    )
    prefix = AS_PROCESS_1 if await asyncio.to_thread(may_be_process_1) else ()
    process = await asyncio.create_subprocess_exec(
        *(*prefix, sys.executable, ROOT / "cmd/orbit", "worker", "slow:runner"),
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"], **settings},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    async with asyncio.timeout(WAIT_S):
        out, err = await process.communicate()
    assert (process.returncode, out) == (0, b"worker_drained=true started=0 confirmed=0 running=0\n"), err


async def test_an_interrupted_bootstrap_leaves_no_file(
    silent: socket.socket, settings: dict[str, str], tmp_path: Path
) -> None:
    output = tmp_path / "credentials.json"
    names = [f"--{name}=a" for name in ("application", "namespace", "environment", "queue")]
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "cmd/orbit-admin", "bootstrap", *names, f"--output={output}"),
        cwd=ROOT,
        env={"PATH": os.environ["PATH"], **settings},
        stderr=asyncio.subprocess.PIPE,
    )
    async with asyncio.timeout(WAIT_S):
        # The file is created before the connection to the database, which never answers.
        connection, _ = await asyncio.get_running_loop().sock_accept(silent)
        with connection:
            assert output.exists()
            process.send_signal(signal.SIGINT)
            _, err = await process.communicate()
    assert (process.returncode, err) == (130, b"error: interrupted\n")
    assert not output.exists()
