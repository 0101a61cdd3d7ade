"""The time limit after a signal, in a process whose event loop is blocked, with both event loops."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

PROGRAM = """
import os, sys, time
from importlib import import_module
from orbit.runtime import shutdown
from orbit.runtime.process import lifetime
from orbit.runtime.process.loop import run

shutdown.HARD_S = 0.2
lifetime.ONCE_S = 60

async def work():
    with shutdown.shutdown_signals(float(sys.argv[2]), lambda signals: 10 + signals):
        for number in map(int, sys.argv[4:]):
            os.kill(os.getpid(), number)
        time.sleep(float(sys.argv[3]))

run(work(), new_loop=import_module(sys.argv[1]).new_event_loop)
"""
TERM, INT = str(int(signal.SIGTERM)), str(int(signal.SIGINT))


# The time limit, for how long the loop is blocked, and the signals.
CASES = {
    ("0.2", "30", TERM): 11,
    ("60", "1", TERM): 0,
    ("60", "1", TERM, TERM): 0,  # timeout(1) sends it twice
    ("60", "30", TERM, INT): 12,
}


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_signal_limits_the_time_also_while_the_event_loop_is_blocked(loop: str) -> None:
    # They only wait, so they do it at the same time.
    started = {case: subprocess.Popen([sys.executable, "-c", PROGRAM, loop, *case], cwd=ROOT) for case in CASES}
    assert {case: process.wait(60) for case, process in started.items()} == CASES
