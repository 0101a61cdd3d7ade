"""The code of a release for some processes of a run, and the proof that both versions have done each kind of work."""

from __future__ import annotations

import shutil
from collections import Counter
from typing import TYPE_CHECKING, Final

from tests.compat.releases import extract

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from tests.support.chaos.world import Member

_NOTE_THE_PROCESS: Final = """
with open({file!r}, "a") as _noted:
    _noted.write(f"{{__import__('os').getpid()}}\\n")
"""
_HOST_IN_NODE_NAME: Final = "{host or 'node'}"
_NODE_MARK: Final = "of-the-release"
_LOGGED_WORK: Final = {"tasks submitted": "submissions", "event applied": "results"}


class Release:
    """A copy of a release, in which processes note their ids and nodes have a mark in their names.

    A process that cannot find the copy silently imports the installed code. So only the copy can say who has run it.
    """

    def __init__(self, commit: str, folder: Path) -> None:
        self.root = folder / commit
        self.root.mkdir()
        extract(commit, self.root)
        shutil.rmtree(self.root / "tests")  # all processes have today's application
        self._noted = folder / "processes-of-the-release.log"
        self._noted.touch()
        with (self.root / "orbit/__init__.py").open("a") as package:
            package.write(_NOTE_THE_PROCESS.format(file=str(self._noted)))
        platform = self.root / "orbit/server/platform.py"
        platform.write_text(platform.read_text().replace(_HOST_IN_NODE_NAME, _NODE_MARK))

    def count_work(self, members: Sequence[Member], nodes: Iterable[str], workers: Iterable[int]) -> dict[str, int]:
        """Count each kind of work for both versions. Calls are left out if the members run no tasks.

        `nodes` has a node's name for each attempt, and `workers` a process id for each call.
        """
        old = self._processes()
        done = [("attempts", name.startswith(_NODE_MARK)) for name in nodes]
        done += [("calls", pid in old) for pid in workers]
        for process in (one for member in members for one in member.processes()):
            kinds = (_LOGGED_WORK.get(line["message"]) for line in process.log)
            done += [(kind, process.pid in old) for kind in kinds if kind]
        counts = Counter(done)
        return {
            f"{kind}_{'old' if is_old else 'new'}": counts[kind, is_old]
            for kind in ("attempts", *["calls"] * members[0].runs_tasks, *_LOGGED_WORK.values())
            for is_old in (True, False)
        }

    def with_wrong_code(self, members: Sequence[Member]) -> list[str]:
        """Name the processes, also those after a restart, that have had another version than their member should."""
        old = self._processes()
        return [
            f"process {process.pid} of receiver {number} has had the other version"
            for number, member in enumerate(members)
            for process in member.processes()
            if process.log and (process.pid in old) != (member.root == self.root)
        ]

    def _processes(self) -> set[int]:
        return set(map(int, self._noted.read_text().split()))
