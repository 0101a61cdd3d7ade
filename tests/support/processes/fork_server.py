"""A process that imports the product once, and forks for each program that a test asks for. See `forked.py`.

Its stdin is a socket. A request is four descriptors: a socket for this program alone, and its three streams. On that
socket, the test sends one line of JSON. It gets a line with the process id, and later one with the exit code.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import pkgutil
import runpy
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.support.checkout import ROOT

PRELOADED = (
    "anyio._backends._asyncio",
    "httpcore",
    *(f"orbit.cli.{name}" for name in ("main", "queue", "schedule", "sub", "task")),
    "orbit.server.run.admin",
    "orbit.server.run.serve",
    "receiver.cli",
    *(f"receiver.cli.commands.{one.name}" for one in pkgutil.iter_modules([ROOT / "receiver/cli/commands"])),
    # The features' commands, and what their hooks load for the core's commands.
    *(
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        for pattern in ("commands.py", "commands/*.py", "hooks.py", "survey.py", "status.py", "retention/cleaner.py")
        for path in sorted(ROOT.glob(f"receiver/*/{pattern}"))
    ),
)
"""A module that is missing here only costs time. None may start a thread, or import Django."""


def next_child() -> dict[str, Any]:
    """Serve until the tests end. Returns only in a new process, with what this process is to run."""
    control = socket.socket(fileno=os.dup(0))
    while descriptors := socket.recv_fds(control, 1, 4)[1]:
        if os.fork() == 0:
            control.close()
            return _watch_child(*descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
        _reap()
    _reap()
    os._exit(0)


def _reap() -> None:
    """Ignoring SIGCHLD would do too, but then `time` would not count what the programs have used."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _watch_child(link: int, *streams: int) -> dict[str, Any]:
    """Fork again, because only a parent learns how a process has ended. Returns only in the child."""
    with open(link, "rb", closefd=False) as requests:
        request = json.loads(requests.readline())
    child = os.fork()
    for number, stream in enumerate(streams):
        if child == 0:
            os.dup2(stream, number)
        os.close(stream)
    if child == 0:
        os.close(link)
        return request
    try:
        os.write(link, b"%d\n" % child)
        os.write(link, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    finally:
        os._exit(0)


def run(arguments: list[str], env: dict[str, str], cwd: str) -> None:
    """Do what `python ARGUMENTS` does after its start."""
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    sys.stdout.reconfigure(line_buffering=sys.stdout.isatty())
    if arguments[0] == "-m":
        sys.argv, sys.path[0] = arguments[1:], cwd
        runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv, sys.path[0] = arguments, str(Path(arguments[0]).resolve().parent)
        runpy.run_path(arguments[0], run_name="__main__")


if __name__ == "__main__":
    for name in PRELOADED:
        importlib.import_module(name)
    gc.freeze()  # a collection in a child would copy every page
    run(**next_child())
