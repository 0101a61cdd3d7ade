"""A Docker engine for tests, with a socket of its own, in new network, mount and process namespaces.

It shares nothing with an engine of the machine, and changes neither its network nor its firewall. Containers reach only
each other, so no image can be pulled. Everything in it ends with the process that has started it.

As a program, this module prints why the machine cannot run an engine, or nothing if it can.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from orbit.sandbox.processes.child import end, spawn, tail
from tests.support.processes.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

USER_ID = 54321
"""The user and group that may use the engine besides root. No account should have it, as it gives root's power."""

_PROGRAMS = ("dockerd", "docker", "docker-init", "ip", "unshare", "nsenter", "mmdebstrap")
_NAMESPACES = ("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child")
_PREPARE = """
# Hide the sockets and the settings of the machine's engine.
mount -t tmpfs -o mode=755 tmpfs /run
if [ -d /etc/docker ]; then mount -t tmpfs tmpfs /etc/docker; fi
# Without this controller of cgroup v1, containers stay under the memory limit of the tests.
if mountpoint -q /sys/fs/cgroup/memory; then umount /sys/fs/cgroup/memory; fi
ip link set lo up
# Process 1 must reap orphans.
exec docker-init -- "$@"
"""


class NoEngine(Exception):
    """No Docker engine can be started here. The message has the reason."""


@dataclass(frozen=True, slots=True)
class Engine:
    """A running engine. `pid` is that of the process that has created its namespaces."""

    folder: Path
    pid: int

    @property
    def environ(self) -> dict[str, str]:
        """The environment variables that a process needs to use this engine."""
        return {
            "DOCKER_HOST": f"unix://{self.folder}/docker.sock",
            # What testcontainers finds on a laptop. If the tests run in a container, it would take the gateway.
            "TESTCONTAINERS_HOST_OVERRIDE": "localhost",
            # Ryuk, which cleans up after a killed test run, is an image that cannot be pulled.
            "TESTCONTAINERS_RYUK_DISABLED": "true",
        }

    def inside(self, folder: Path) -> list[str]:
        """The beginning of a command that runs in `folder`, and sees the engine's ports and processes."""
        namespaces = ["--net", "--mount", f"--pid=/proc/{self.pid}/ns/pid_for_children"]
        return ["nsenter", f"--target={self.pid}", *namespaces, "env", f"--chdir={folder}"]

    def run(self, *command: str | Path, folder: Path = Path("/"), **variables: str) -> str:
        """Run a command in the engine's namespaces. Assert that it succeeds, and return its stdout."""
        # The caller's environment and home could name another engine.
        environ = {"PATH": os.environ["PATH"], "HOME": str(self.folder), **self.environ, **variables}
        answer = subprocess.run(
            [*self.inside(folder), *command],
            env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert answer.returncode == 0, f"{command} ended with {answer.returncode}:\n{answer.stdout}{answer.stderr}"
        return answer.stdout

    def leftovers(self) -> list[str]:
        """The ids of all volumes and containers, ended ones too."""
        return (self.run("docker", "ps", "--all", "--quiet") + self.run("docker", "volume", "ls", "--quiet")).split()


@contextmanager
def docker_engine() -> Iterator[Engine]:
    """Run an engine without images until the context ends. Raises NoEngine if this machine cannot."""
    if os.geteuid() != 0:
        raise NoEngine("only root can start a Docker engine")
    if missing := [name for name in _PROGRAMS if shutil.which(name) is None]:
        raise NoEngine(f"not installed: {', '.join(missing)}")
    # The path must be short, because that of a socket has at most 107 bytes.
    with tempfile.TemporaryDirectory(prefix="orbit-docker-") as name:
        folder = Path(name)
        folder.chmod(0o711)
        dockerd = [
            "dockerd", f"--host=unix://{folder}/docker.sock", f"--group={USER_ID}", f"--data-root={folder}/data",
            "--iptables=false", "--ip6tables=false",
        ]  # fmt: skip
        with (folder / "log").open("wb") as log:
            process = spawn([*_NAMESPACES, "sh", "-ec", _PREPARE, "sh", *dockerd], stdout=log, stderr=log)
        engine = Engine(folder, process.pid)
        try:
            wait_until(lambda: _listens(process, folder / "log"), "dockerd to listen", deadline_s=120)
            try:
                yield engine
            finally:
                # A killed engine would leave the cgroups of its containers, and `unshare` passes no SIGTERM on.
                engine.run("sh", "-c", "kill $(cat /run/docker.pid)")
                process.wait(120)
        finally:
            end(process, deadline_s=0)


@contextmanager
def engine_or_skip() -> Iterator[Engine]:
    """The same for a fixture. It also skips in CI, because many build machines may not run an engine."""
    try:
        with docker_engine() as engine:
            yield engine
    except NoEngine as reason:
        pytest.skip(f"NOT TESTED HERE: {reason}")


def _listens(process: subprocess.Popen[bytes], log: Path) -> bool:
    if process.poll() is not None:
        # For example in a container without the privileges that an engine needs.
        raise NoEngine(f"dockerd does not start here: {tail(log, lines=1)}")
    return "API listen on" in log.read_text()


if __name__ == "__main__":
    try:
        with docker_engine():
            pass
    except NoEngine as obstacle:
        print(obstacle)
