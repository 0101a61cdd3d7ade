"""Handlers that hang, crash, compute and leak. Most get a folder, in which they leave a file for each step."""

import ctypes
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from orbit.sdk import TaskContext, WorkerCancelled, WorkerInterrupted, WorkerRunner
from tests.support.processes.waiting import until, wait_until

_leaked = []


def note(folder, step, text=""):
    (path := Path(folder, f"{step}.part")).write_text(str(text))
    path.rename(Path(folder, step))


async def noted(folder, step):
    await until(Path(folder, step).exists)
    return Path(folder, step).read_text()


def pid(_):
    return os.getpid()


def waits(folder):
    note(folder, "began", os.getpid())
    wait_until(Path(folder, "go").exists, "the test")
    return "went on"


def receives(folder, context: TaskContext):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        try:
            note(folder, "began", os.getpid())
            ours.recv(1)  # receives
        finally:
            note(folder, "cleaned up", context.cancelled.wait(10) and context.cancelled.reason)


def resists(folder):
    program = subprocess.Popen(["sleep", "600"], start_new_session=sys.platform == "linux")
    note(folder, "program", program.pid)
    note(folder, "began", os.getpid())
    while True:
        with suppress(WorkerInterrupted):
            time.sleep(600)  # resists


def holds_gil(folder):
    note(folder, "began", os.getpid())
    sum(range(10**15))  # holds_gil


def withdraws(folder, context: TaskContext):
    note(folder, "began", os.getpid())
    context.cancelled.wait()
    raise WorkerCancelled


def segfaults(_):
    ctypes.string_at(0)  # segfaults


def is_killed(_):
    os.kill(os.getpid(), signal.SIGKILL)


def exits(_):
    os._exit(3)


def leaks(megabytes):
    _leaked.append(b"x" * (megabytes * 2**20))
    return os.getpid()


def line_of(name):
    """Return the line whose comment is this name, as a report has it."""
    lines = Path(__file__).read_text().splitlines()
    return f"tests/support/sdk/unruly.py:{1 + next(n for n, one in enumerate(lines) if one.endswith(f'  # {name}'))}"


def with_handlers(runner):
    for one in (pid, waits, receives, resists, holds_gil, withdraws, segfaults, is_killed, exits, leaks):
        runner.handler(one.__name__)(one)
    return runner


runner = with_handlers(WorkerRunner(concurrency=2))
