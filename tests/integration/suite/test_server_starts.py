"""How a run of pytest limits and reports the start of its MySQL servers."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.database.local import local_program
from tests.support.database.servers import WITHOUT_DOCKER

pytestmark = pytest.mark.medium

# The way's first step looks at the alarm, and can let it expire.
STARTING = """
import signal, pytest
from concurrent.futures import ThreadPoolExecutor
from orbit.sandbox import SandboxError, mysql_server
from orbit.sandbox.mysql import obtain

def left_s():
    return signal.getitimer(signal.ITIMER_REAL)[0]

def start(step):
    def connect(*_, **__):
        raise SandboxError(f"the step gave {step()}")

    obtain.connect_existing = connect
    with pytest.raises(SandboxError, match="the step gave True"):
        mysql_server({"ORBIT_SANDBOX_MYSQL_DSN": "mysql://nobody@127.0.0.1/"})

def test_slow_start():
    start(lambda: left_s() > 100)
    ThreadPoolExecutor().submit(start, lambda: left_s() > 100).result()
    assert 0 < left_s() <= 100

def test_endless_start():
    start(signal.pause)

def test_endless_test():
    start(lambda: True)
    signal.raise_signal(signal.SIGALRM)
"""

# Only the first worker finds a mysqld that does not work.
FALLING_BACK = """
import os, pathlib
from orbit.sandbox import mysql_server

def test_server(note_server, worker_id):
    broken = f"{pathlib.Path.cwd()}:" if worker_id == "gw0" else ""
    with mysql_server({**os.environ, "PATH": broken + os.environ["PATH"]}, own=True) as server:
        note_server(server)
"""
BROKEN_MYSQLD = """#!/bin/sh
[ "$2" = --version ] && echo "mysqld  Ver 8.4.0 for Linux on x86_64 (MySQL Community Server - GPL)" || exit 7
"""


def output_of(tests: str, folder: Path, *options: str) -> str:
    (folder / "test_inner.py").write_text(tests)
    plugins = ("xdist", "timeout", "tests.support.database.start_limit", "tests.support.database.summary")
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "--timeout=100", *options]
    environ = {name: value for name, value in os.environ.items() if name != "ORBIT_SANDBOX_MYSQL_VERSION"}
    return subprocess.run(
        [*command, *(f"-p{name}" for name in plugins)],
        cwd=folder,
        env={**environ, **WITHOUT_DOCKER, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    ).stdout


def test_a_start_is_outside_the_tests_limit(tmp_path: Path) -> None:
    assert "1 passed" in output_of(STARTING, tmp_path, "-k", "slow_start")


def test_a_start_has_its_own_limit(tmp_path: Path) -> None:
    output = output_of(STARTING, tmp_path, "-k", "endless_start", "-o", "mysql_start_timeout=0.1")
    assert "Failed: MySQL did not start in 0.1 s" in output


def test_the_tests_limit_holds_after_a_start(tmp_path: Path) -> None:
    assert "Failed: Timeout" in output_of(STARTING, tmp_path, "-k", "endless_test")


def test_the_summary_names_one_workers_fallback(tmp_path: Path) -> None:
    local_program()  # the way to fall back to
    (tmp_path / "mysqld").write_text(BROKEN_MYSQLD)
    (tmp_path / "mysqld").chmod(0o700)
    output = output_of(FALLING_BACK, tmp_path, "--numprocesses=2", "--dist=each")
    assert "2 passed" in output
    assert output.count("\nMySQL: ") == 2
    assert output.count("  instead of a Docker container: no Docker engine answers") == 2
    assert output.count("  instead of mysqld on the PATH: mysqld --initialize-insecure ended with 7") == 1
