"""Compare new code with old code: the reference is then the same benchmark with the code of another commit.

The old code runs in the current environment, with its own servers and processes. It also runs with its own version of
the benchmark, because benchmarks use modules that are not public. If the benchmark is newer than that commit, it gets
the files that it lacks, which works if they only use what the commit has.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import contextmanager
from typing import TYPE_CHECKING

from bench.harness.agent import ROOT, Agent
from bench.harness.peer import Missing
from bench.harness.rounds import Run, Sample, Side
from orbit.sandbox.mysql.cache import Cache, cache_root

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from pathlib import Path


class Against(Run):
    """A run whose reference is the subject at another commit."""

    def __init__(
        self, name: str, code: Agent, commit: str, *, rounds: int, scale: float, cases: Collection[str]
    ) -> None:
        super().__init__(name, rounds=rounds, scale=scale, cases=cases)
        self.file = f"{name}-against-{commit}.json"
        self._code = code
        self._commit = commit
        self._has_more = True

    def compare(self, case: str, subject: Side, reference: Side) -> None:
        """Compare the subject with its older version, instead of the benchmark's reference."""
        if not self.wants(case):
            return
        ready = self._code.call("next")["case"] if self._has_more else None
        while ready is not None and not self.wants(ready):
            ready = self._code.call("next")["case"]
        if ready is None:
            self._has_more = False  # the old code would end at another request
            self.say(f"{case}: {self._commit} does not have this case")
            return
        if ready != case:
            raise RuntimeError(f"the other code measures {ready!r}, but this code measures {case!r}")
        old = Side(f"{subject.name} at {self._commit}", lambda: Sample(**self._code.call("measure")))
        super().compare(case, subject, old)


@contextmanager
def against(name: str, commit: str, *, rounds: int, scale: float, cases: Collection[str]) -> Iterator[Run]:
    """Return a run of benchmark `name` that compares with this commit. At the end of the context, its processes and
    files are removed."""
    known = subprocess.run(
        ["git", "rev-parse", "--short", commit], cwd=ROOT, capture_output=True, text=True, check=False
    )
    if known.returncode != 0:
        raise Missing(f"this checkout has no commit {commit}")
    commit = known.stdout.strip()
    run_folder = Cache(cache_root(os.environ)).new_run()
    try:
        root = run_folder.path / "code"
        _check_out(commit, root)
        for file in ROOT.glob("bench/*/*.py"):
            if not (copy := root / file.relative_to(ROOT)).exists():
                copy.parent.mkdir(exist_ok=True)
                shutil.copy(file, copy)
        shutil.copytree(ROOT / "toxiproxy", root / "toxiproxy")  # both sides get the same network
        # An embedded node does not import from its working folder, and would otherwise run the installed code.
        paths = filter(None, (str(root), os.environ.get("PYTHONPATH")))
        environ = os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
        with Agent("bench.subject", name, str(scale), environ=environ, folder=run_folder.path, root=root) as code:
            yield Against(name, code, commit, rounds=rounds, scale=scale, cases=cases)
    finally:
        run_folder.remove()


def _check_out(commit: str, folder: Path) -> None:
    folder.mkdir()
    archive = subprocess.run(
        ["git", "archive", commit, "orbit", "receiver", "bench", "schema.sql"],
        cwd=ROOT,
        capture_output=True,
        check=True,
    ).stdout
    subprocess.run(["tar", "--extract"], cwd=folder, input=archive, check=True)
