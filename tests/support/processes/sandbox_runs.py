"""Run the sandbox's commands as processes with separate folders, and find every process and file that they leave."""

from __future__ import annotations

import os
import secrets
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from orbit.sandbox.mysql.cache import cache_root
from tests.support.checkout import ROOT
from tests.support.database.local import local_program
from tests.support.database.servers import WITHOUT_DOCKER
from tests.support.processes.linux import need, pytest_runtest_setup  # noqa: F401 - a hook of this plugin
from tests.support.processes.waiting import DEADLINE_S, is_alive, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

MARK = "ORBIT_TEST_MARK"
CHECKOUT = ROOT
ORBIT_SANDBOX = (sys.executable, "-c", "from orbit.sandbox.cli import main; main()")


class Runs:
    """Runs of orbit-sandbox with a separate home, temporary folder and run folder.

    Every process of a run inherits a mark in its environment. So it is found even if its parent has ended.
    """

    def __init__(self, folder: Path) -> None:
        need("/proc")
        self.folder = folder
        self.mark = secrets.token_hex(8)
        self.started: list[subprocess.Popen[bytes]] = []
        for name in ("home", "tmp", "here", "cache"):
            (folder / name).mkdir()
        # Programs and templates are shared with this machine. The folders of running servers belong to the test.
        machine = cache_root(os.environ)
        for name in ("programs", "templates"):
            (machine / name).mkdir(parents=True, exist_ok=True)
            (folder / "cache" / name).symlink_to(machine / name)
        self.environ = {
            **{name: value for name, value in os.environ.items() if not name.startswith("ORBIT_")},
            "HOME": str(folder / "home"),
            "TMPDIR": str(folder / "tmp"),
            "ORBIT_SANDBOX_CACHE": str(folder / "cache"),
            "PYTHONPATH": str(CHECKOUT),
            # Docker's context, which names the engine, is in the real home.
            "DOCKER_CONFIG": os.environ.get("DOCKER_CONFIG", str(Path.home() / ".docker")),
            MARK: self.mark,
        }

    def start(self, *command: str, terminal: int | None = None) -> subprocess.Popen[bytes]:
        """Start `orbit-sandbox run` in a new process session, on the terminal if one is given."""
        return self.launch(*ORBIT_SANDBOX, "run", *(("--", *command) if command else ()), terminal=terminal)

    def launch(self, *program: str, terminal: int | None = None) -> subprocess.Popen[bytes]:
        """Start a program in a new process session, on the terminal if one is given."""
        # setsid(1) replaces itself with the command if it leads no process group, so the process id stays the same.
        session = () if terminal is None else ("setsid", "--ctty")
        with (self.folder / "stderr").open("wb") as stderr:
            process = subprocess.Popen(
                [*session, *program],
                env=self.environ,
                cwd=self.folder / "here",
                stdin=subprocess.DEVNULL if terminal is None else terminal,
                stdout=subprocess.PIPE,
                stderr=stderr,
                start_new_session=terminal is None,
            )
        self.started.append(process)
        return process

    def take_docker_away(self) -> None:
        """From now on, MySQL is a process of the run. Skips the test if this machine has only Docker."""
        local_program()
        self.environ |= WITHOUT_DOCKER

    def take_linux_away(self) -> None:
        """From now on, start programs without what only Linux has."""
        folder = Path(__file__).with_name("without_linux")
        for name in ("PYTHONPATH", "PATH"):
            self.environ[name] = f"{folder}{os.pathsep}{self.environ[name]}"
        self.environ["MISSED_FEATURES"] = str(self.folder / "missed")

    def missed(self) -> set[str]:
        """What programs have asked for in vain since `take_linux_away`."""
        return set((self.folder / "missed").read_text().split())

    def stderr(self) -> str:
        return (self.folder / "stderr").read_text()

    def processes(self) -> set[int]:
        """The running processes that have the mark. One that is within exec shows no environment for a moment."""
        found = set()
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit():
                with suppress(OSError):
                    marked = f"{MARK}={self.mark}".encode() in (entry / "environ").read_bytes().split(b"\0")
                    if marked and is_alive(int(entry.name)):
                        found.add(int(entry.name))
        return found

    def files(self) -> set[str]:
        """Everything in the home, the temporary folder, the current folder and the folder of running servers."""
        return {
            str(path.relative_to(self.folder))
            for name in ("home", "tmp", "here", "cache/runs")
            for path in (self.folder / name).rglob("*")
        }

    def nothing_is_left(self) -> None:
        # It only begins to look for containers when its owner has ended.
        wait_until(lambda: not any(map(_is_reaper, self.processes())), "the reaper to end")
        assert self.processes() == set()
        assert self.files() == set()


def _is_reaper(pid: int) -> bool:
    try:
        return b"mysql/reaper.py" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False


@pytest.fixture
def runs(tmp_path: Path) -> Iterator[Runs]:
    all_runs = Runs(tmp_path)
    yield all_runs
    for process in all_runs.started:
        process.kill()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()
    for pid in all_runs.processes():
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def line(process: subprocess.Popen[bytes]) -> str:
    """The next line of its stdout, or an empty text at the end."""
    assert process.stdout is not None
    return process.stdout.readline().decode().rstrip("\n")


def rest(process: subprocess.Popen[bytes]) -> tuple[int, str]:
    """Wait for its end. Return the exit code and the rest of stdout."""
    assert process.stdout is not None
    text = process.stdout.read().decode()
    return process.wait(DEADLINE_S), text
