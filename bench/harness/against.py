"""Compare new code with old code: the reference is then the same benchmark with the code of another commit.

The old code runs in the current environment, with its own servers and processes. Both sides have today's benchmark, so
this works while the benchmark only uses what that commit has.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from bench.harness.agent import ROOT, Agent
from bench.harness.figures import BESIDE
from bench.harness.peer import Missing
from bench.harness.rounds import Run, Sample, Side
from orbit.sandbox.mysql.cache import CACHE_VARIABLE, Cache, cache_root

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from pathlib import Path

    from bench.harness.results import ResultFile

SET_UP_S: Final = 1800.0
"""The deadline for the old code to prepare a case, which can mean to fill large tables."""


class Against(Run):
    """A run whose reference is the subject at another commit. With `keep_reference`, the benchmark's own stays too."""

    def __init__(
        self,
        name: str,
        code: Agent,
        commit: str,
        *,
        rounds: int,
        scale: float,
        cases: Collection[str],
        file: ResultFile | None,
        keep_reference: bool,
    ) -> None:
        super().__init__(name, rounds=rounds, scale=scale, cases=cases, file=file)
        self._code = code
        self._commit = commit
        self._keep_reference = keep_reference

    def compare(self, case: str, subject: Side, reference: Side | None = None) -> None:
        """Compare the subject with its older version."""
        if not self.wants(case):
            return
        if self.measured:  # the first case was requested at the start
            self._code.ask("next")
        if (ready := self._code.answer(SET_UP_S)["case"]) != case:
            raise RuntimeError(f"the other code measures {ready!r}, but this code measures {case!r}")
        old = Side(f"{subject.name} at {self._commit}", lambda: Sample(**self._code.call("measure")))
        if self._keep_reference:
            self._compare(case, subject, {case: reference, f"{case}{BESIDE}{self._commit}": old})
        else:
            self._compare(case, subject, {case: old})


def short_name(commit: str) -> str:
    """Return the short hash of a branch, tag or commit. Raises Missing."""
    known = subprocess.run(
        ["git", "rev-parse", "--short", commit], cwd=ROOT, capture_output=True, text=True, check=False
    )
    if known.returncode != 0:
        raise Missing(f"this checkout has no commit {commit}")
    return known.stdout.strip()


@contextmanager
def against(
    name: str,
    commit: str,
    *,
    rounds: int,
    scale: float,
    cases: Collection[str],
    file: ResultFile | None,
    keep_reference: bool,
) -> Iterator[Run]:
    """Return a run of benchmark `name` that compares with this commit. At the end of the context, its processes and
    files are removed."""
    cache = cache_root(os.environ)
    run_folder = Cache(cache).new_run()
    try:
        root = run_folder.path / "code"
        _check_out(commit, root)
        for package in ("bench", "toxiproxy"):
            shutil.copytree(ROOT / package, root / package)
        # An embedded node does not import from its working folder, and would otherwise run the installed code.
        paths = filter(None, (str(root), os.environ.get("PYTHONPATH")))
        environ = os.environ | {"PYTHONPATH": os.pathsep.join(paths), CACHE_VARIABLE: str(cache)}
        arguments = name, str(scale), *cases
        with Agent("bench.subject", *arguments, environ=environ, folder=run_folder.path, root=root) as code:
            code.ask("next")  # so that both sides set themselves up at the same time
            yield Against(
                name, code, commit, rounds=rounds, scale=scale, cases=cases, file=file, keep_reference=keep_reference
            )
    finally:
        run_folder.remove()


def _check_out(commit: str, folder: Path) -> None:
    folder.mkdir()
    archive = subprocess.run(
        ["git", "archive", commit, "orbit", "receiver", "schema.sql"],
        cwd=ROOT,
        capture_output=True,
        check=True,
    ).stdout
    subprocess.run(["tar", "--extract"], cwd=folder, input=archive, check=True)
