"""Processes end with their owner also where prctl, /proc and real-time signals are missing."""

from __future__ import annotations

import signal
import sys

import pytest

from tests.integration.sandbox.supervisor import SUPERVISOR
from tests.support.checkout import ROOT
from tests.support.processes.linux import NEEDS
from tests.support.processes.sandbox_runs import Runs, line, rest
from tests.support.processes.waiting import wait_until

pytestmark = pytest.mark.long

OWNER = """
import signal
from orbit.sandbox.processes.child import spawn
print(spawn(["sh", "-c", "trap '' TERM; echo $$; exec sleep 600"]).pid, flush=True)
signal.pause()
"""


@pytest.mark.medium
def test_a_server_ends_with_its_killed_owner(runs: Runs) -> None:
    runs.take_linux_away()
    owner = runs.launch(sys.executable, "-c", OWNER)
    (server,) = {int(line(owner)), int(line(owner))}
    wait_until(lambda: server in runs.processes(), "the server to run")

    owner.kill()

    wait_until(lambda: not runs.processes(), "the server and its watcher to end")
    assert "prctl" in runs.missed()


@pytest.mark.medium
@pytest.mark.parametrize(("number", "status"), [(signal.SIGHUP, 129), (signal.SIGKILL, -9)])
def test_all_that_a_command_started_ends_with_the_sandbox(runs: Runs, number: int, status: int) -> None:
    runs.take_linux_away()
    sandbox = runs.launch(*SUPERVISOR, "sh", "-c", "setsid sh -c 'sleep 600 & echo $!; wait' & wait")
    detached = int(line(sandbox))
    wait_until(lambda: detached in runs.processes(), "the detached process to run")

    sandbox.send_signal(number)

    wait_until(lambda: not runs.processes(), "every process of the command to end")
    assert rest(sandbox) == (status, "")
    assert "prctl" in runs.missed()


def test_the_tests_that_are_skipped_elsewhere_exist() -> None:
    for place in (place for places in NEEDS.values() for place in places):
        path, _, name = place.partition("::")
        assert (ROOT / "tests" / path).exists(), place
        assert not name or name in (ROOT / "tests" / path).read_text(), place
