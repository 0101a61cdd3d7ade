"""Looking at other threads neither freezes the process nor changes its garbage collector."""

import gc
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from orbit.runtime.frames import current_frames

# Each round lets the collection fall due one allocation later, so that one of them falls inside the call.
COLLECTS_A_LOCAL = """
import gc, threading, weakref
from orbit.runtime.frames import current_frames

for allocations in range(30):
    threading.Thread(target=threading.Event().wait, daemon=True).start()  # its frame object is yet to be allocated
    gc.set_threshold(10_000)
    gc.collect()
    cycle = [threading.local()]
    cycle.append(cycle)
    local = weakref.ref(cycle[0])
    del cycle
    gc.set_threshold(gc.get_count()[0] + allocations)
    current_frames()
    gc.collect()
    print(local() is None)
"""


@pytest.fixture
def eager_switches():
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(interval)


def test_a_collected_local_freezes_nothing():
    command = [sys.executable, "-c", COLLECTS_A_LOCAL]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True)
    assert set(done.stdout.split()) == {"True"}


@pytest.mark.parametrize("enabled", [True, False])
def test_concurrent_calls_leave_the_collector_as_it_was(enabled, eager_switches):
    def look(_):
        return all(threading.get_ident() in current_frames() for _ in range(2000))

    if not enabled:
        gc.disable()
    try:
        with ThreadPoolExecutor(4) as pool:
            assert all(pool.map(look, range(4)))
        assert gc.isenabled() is enabled
    finally:
        gc.enable()
