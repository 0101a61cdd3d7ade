"""The cost of a start: Django's setup with our app and without it, and answers of `receiver` that need no work.

Each start is a new process that reads compiled bytecode. It only uses what every release since 0.4.0 offers its users.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory
from typing import Final

from bench.harness.agent import ROOT, START_S, AgentFailed
from bench.harness.rounds import Run, Sample, Side

STARTS: Final = 2
"""For each side in each round."""

_CONTRIB: Final = ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")
_SETTINGS: Final = """
import pymysql

pymysql.install_as_MySQLdb()
DATABASES = {{"default": {{"ENGINE": "django.db.backends.mysql", "NAME": "shop", "USER": "shop"}}}}
INSTALLED_APPS = {apps}
SECRET_KEY = "only for a benchmark"
"""
_TASK: Final = """
{decorator}
def {name}(order_id: int) -> str:
    return str(order_id)
"""
# The peak of getrusage would include the memory of the process that has started this one.
_SETUP: Final = """
import os
os.environ["DJANGO_SETTINGS_MODULE"] = "{project}.settings"
import django
django.setup()
import {project}.tasks
print(next(line.split()[1] for line in open("/proc/self/status") if line.startswith("VmHWM:")))
"""
_SCRIPT: Final = "from orbit.launch import {0}; {0}()"


def measure(run: Run) -> None:
    """Compare Django's setup, and then help and a wrong option with the help of `orbit`."""
    run.uses("Django", f"{version('Django')} with PyMySQL")
    with TemporaryDirectory() as temporary:
        folder = Path(temporary)

        def side(name: str, program: str, *arguments: str, code: int = 0, peak: bool = False) -> Side:
            def start() -> tuple[float, str]:
                return _start(folder, [program, *arguments], code)

            def sample() -> Sample:
                times, printed = zip(*(start() for _ in range(run.scaled(STARTS))), strict=True)
                return Sample({"CPU ms": mean(times)} | ({"MiB": max(map(int, printed)) / 1024} if peak else {}))

            start()  # compiles the bytecode
            return Side(name, sample)

        run.compare(
            "django.setup()",
            side("with receiver.django", _project(folder, "ours", with_us=True), peak=True),
            side("without", _project(folder, "plain", with_us=False), peak=True),
        )
        orbit = side("orbit --help", _SCRIPT.format("orbit"), "--help")
        receiver = _SCRIPT.format("receiver")
        run.compare("help", side("receiver --help", receiver, "--help"), orbit)
        run.compare("a wrong option", side("receiver consume --nope", receiver, "consume", "--nope", code=2), orbit)


def _project(folder: Path, name: str, *, with_us: bool) -> str:
    """Write a usual project with three tasks, or with plain functions instead. Return the program that sets it up."""
    apps = [*(f"django.contrib.{one}" for one in _CONTRIB), *(["receiver.django"] if with_us else []), name]
    tasks = "".join(
        _TASK.format(name=one, decorator=f'@app.task("shop.{one}")' if with_us else "")
        for one in ("charge", "ship", "refund")
    )
    (project := folder / name).mkdir()
    (project / "__init__.py").touch()
    (project / "settings.py").write_text(_SETTINGS.format(apps=apps))
    (project / "tasks.py").write_text(("from receiver.django import app\n" if with_us else "") + tasks)
    return _SETUP.format(project=name)


def _start(folder: Path, words: list[str], code: int) -> tuple[float, str]:
    """Run a Python program that must end with `code`. Return its CPU time in milliseconds, and its stdout."""
    # The bytecode has a folder of its own, so it is there even if the installation has none and cannot be written.
    environ = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "PYTHONPYCACHEPREFIX": str(folder / "bytecode")}
    before = _children_ms()
    done = subprocess.run(
        [sys.executable, "-c", *words],
        cwd=folder,
        env=environ,
        capture_output=True,
        text=True,
        timeout=START_S,
        check=False,
    )
    if done.returncode != code:
        raise AgentFailed(f"a start has ended with {done.returncode} instead of {code}\n{done.stderr}")
    return _children_ms() - before, done.stdout


def _children_ms() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (used.ru_utime + used.ru_stime) * 1000
