"""CPU seconds and memory of processes, as the kernel counts them."""

from __future__ import annotations

import os
import subprocess
import sys

from bench.harness.meters import cpu_seconds, peak_mib, pss_mib

BURN = "import time\nwhile time.process_time() < 0.3: pass\n"
FORKS = """
import os, sys
shared = b"x" * 64 * 2**20
if not os.fork():
    own = b"y" * 32 * 2**20
    print(flush=True)
sys.stdin.read()
"""


def test_a_process_is_counted_with_its_children_that_have_ended() -> None:
    before = cpu_seconds({"this": os.getpid()})["this"]
    subprocess.run([sys.executable, "-c", BURN], check=True)
    assert cpu_seconds({"this": os.getpid()})["this"] - before >= 0.25


def test_what_is_not_on_this_machine_is_left_out() -> None:
    assert cpu_seconds({"mysqld": None}) == {}


def test_memory_has_the_pages_of_a_fork_and_those_that_it_shares_once():
    with subprocess.Popen([sys.executable, "-c", FORKS], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        parent.stdout.readline()
        assert 64 + 32 < pss_mib({"tree": parent.pid})["tree"] < 2 * 64 + 32


def test_the_peak_includes_memory_that_was_freed():
    program = "import sys; len(b'x' * 64 * 2**20); print(flush=True); sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        assert pss_mib({"now": process.pid})["now"] < 64 < peak_mib(process.pid) < 2 * 64
