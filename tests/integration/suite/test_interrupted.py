"""An interrupted run of pytest with xdist ends all that it has started, and nothing else."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes.sandbox_runs import Runs, line, rest
from tests.support.processes.waiting import SANDBOX_START_S, is_alive, wait_until

PYTEST = (
    *(sys.executable, "-m", "pytest", "--disable-plugin-autoload"),
    *("-p", "xdist", "-p", "tests.support.processes.leftovers", "--numprocesses=1"),
)
# No signal to the run reaches the server: it has its own session, and its parent has ended.
TESTS = """
import os, pathlib, subprocess, pytest
from tests.support.processes.waiting import wait_until

def serve(stage):
    if stage == os.environ.get("STAGE", "test"):
        subprocess.run("sleep 600 & echo $! > pid; mv pid server", shell=True, start_new_session=True)
        wait_until(pathlib.Path("go-on").exists, "the outer test", deadline_s=600)

@pytest.fixture
def prepared():
    serve("set-up")

def test_serving(prepared):
    serve("test")
"""


def start(runs: Runs, *wrapper: str, terminal: int | None = None) -> tuple[subprocess.Popen[bytes], int]:
    """Return a run that is under way, and its server's process id."""
    (runs.folder / "here/test_serving.py").write_text(TESTS)
    # The outer run may ignore signals, as a job in the background does.
    run = runs.launch("env", "--default-signal", *wrapper, *PYTEST, terminal=terminal)
    noted = runs.folder / "here/server"
    wait_until(noted.exists, "the server", deadline_s=SANDBOX_START_S)
    server = int(noted.read_text())
    wait_until(lambda: server in runs.processes(), "the server's mark")
    return run, server


@pytest.mark.parametrize(
    ("how", "stage"),
    [
        pytest.param("closed terminal", "test", marks=pytest.mark.long),
        pytest.param("closed terminal", "set-up", marks=pytest.mark.long),
        pytest.param("Ctrl-C", "test", marks=pytest.mark.long),
        pytest.param("Ctrl-C", "set-up", marks=pytest.mark.medium),
        pytest.param("SIGTERM to the group", "test", marks=pytest.mark.medium),
        pytest.param("SIGTERM", "set-up", marks=pytest.mark.long),
    ],
)
def test_an_interrupted_run_leaves_no_process(runs: Runs, how: str, stage: str) -> None:
    runs.environ["STAGE"] = stage
    near, far = os.openpty()
    with os.fdopen(near, "wb", buffering=0) as keyboard, os.fdopen(far, "rb"):
        run, _ = start(runs, "sh", "-c", 'exec "$@" >&0 2>&0', "sh", terminal=far)
        match how:
            case "closed terminal":
                keyboard.close()
            case "Ctrl-C":
                keyboard.write(b"\x03")
            case "SIGTERM to the group":
                os.killpg(run.pid, signal.SIGTERM)
            case "SIGTERM":
                run.terminate()
        assert run.wait(SANDBOX_START_S) != 0
    assert runs.processes() == set()


@pytest.mark.medium
def test_a_process_from_before_the_run_is_left_alone(runs: Runs) -> None:
    run, _ = start(runs, "sh", "-c", 'sleep 600 > /dev/null & echo $!; exec "$@"', "sh")
    older = int(line(run))
    (runs.folder / "here/go-on").touch()
    assert rest(run)[0] == 0
    assert runs.processes() == {older}


@pytest.mark.long
def test_a_run_under_nohup_goes_on(runs: Runs) -> None:
    run, _ = start(runs, "nohup")
    os.killpg(run.pid, signal.SIGHUP)
    (runs.folder / "here/go-on").touch()
    assert rest(run)[0] == 0


@pytest.mark.long
def test_an_adopted_process_leaves_no_zombie(runs: Runs) -> None:
    run, server = start(runs)
    os.kill(server, signal.SIGKILL)
    wait_until(lambda: not Path(f"/proc/{server}").exists(), "the zombie to go")
    assert is_alive(run.pid)
