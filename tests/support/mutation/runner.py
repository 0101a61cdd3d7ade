"""Runs tests on the instrumented copy, with one mutant or none."""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import time
import venv
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root

HERE = Path(__file__).parent
START_LIMIT_S = 120
CLEAN_UP_LIMIT_S = 15


@dataclass
class Run:
    passed: bool
    journal: list[dict]
    output: str

    def facts(self, name):
        return [fact[name] for fact in self.journal if name in fact]

    @property
    def last_test(self):
        """The test at which the run has stopped, or None if it has not come that far."""
        return next(reversed(self.facts("started")), None)


class Runner:
    """An environment with this one's packages, the copy's code, and its own switches. It runs one pytest at a time."""

    def __init__(self, folder, copy, mutant_count, mysql):
        self._folder, self._copy, self._mutant_count = folder, copy, mutant_count
        self._variables = {
            **os.environ,
            "PATH": os.pathsep.join([str(folder / "bin"), os.environ["PATH"]]),
            "ORBIT_SANDBOX_MYSQL_DSN": mysql.admin.render(),
            CACHE_VARIABLE: str(cache_root(os.environ)),
        }
        venv.create(folder, symlinks=True)
        packages = folder / Path(sysconfig.get_path("purelib")).relative_to(sys.prefix)
        shutil.copy(HERE / "switches.py", packages / "mutation_switches.py")
        shutil.copy(HERE / "plugin.py", packages / "mutation_plugin.py")
        (packages / "mutation.pth").write_text(f"{copy}\n{sysconfig.get_path('purelib')}\nimport mutation_switches\n")

    def run(self, options, tests=None, mutant=None):
        """Run all that `options` select. `tests` chooses some, with their order and time limits."""
        tests = tests or {}
        (self._folder / "active").write_text(str(mutant.number if mutant else -1))
        (self._folder / "reached").write_bytes(bytes(self._mutant_count))
        (self._folder / "tests").write_text(json.dumps(tests))
        (journal := self._folder / "journal").write_text("")
        files = dict.fromkeys(file_of(test) for test in tests)
        command = [self._folder / "bin/python", "-m", "pytest", "-p", "mutation_plugin", "-p", "no:cacheprovider"]
        command += ["--quiet", f"--basetemp={self._folder / 'tmp'}"]
        command += [*options, *files, *(["--exitfirst", "--tb=no"] if mutant else [])]
        with (output := self._folder / "output").open("w") as stream:
            process = subprocess.Popen(command, cwd=self._copy, env=self._variables, stdout=stream, stderr=stream)
        _wait_or_kill(process, journal, tests)
        facts = [json.loads(line) for line in journal.read_text().splitlines()]
        return Run(process.returncode == 0, facts, output.read_text())


def _wait_or_kill(process, journal, limits):
    """pytest's own limit does not cover a hang at its start, in the clean-up after a failure, or at its exit."""
    test, deadline = None, time.monotonic() + START_LIMIT_S
    while process.poll() is None:
        started = re.findall(r'^\{"started": (".*")\}$', journal.read_text(), re.MULTILINE)
        if started and started[-1] != test:
            test = started[-1]
            deadline = time.monotonic() + limits[json.loads(test)] + CLEAN_UP_LIMIT_S
        if time.monotonic() > deadline:
            process.kill()
        with suppress(subprocess.TimeoutExpired):
            process.wait(2)


def file_of(test):
    return test.partition("::")[0]
