"""`orbit dev` as a user runs it: the process, and other commands that use it."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from typing import TYPE_CHECKING, Any

from tests.support.checkout import ROOT
from tests.support.processes.sandbox_runs import line
from tests.support.processes.waiting import wait_until

if TYPE_CHECKING:
    from tests.support.processes.sandbox_runs import Runs

CHECKOUT = ROOT
ORBIT = (sys.executable, str(CHECKOUT / "cmd" / "orbit"))


class Dev:
    """One run of `orbit dev`, and commands that use it."""

    def __init__(self, runs: Runs, *options: str) -> None:
        self.process = runs.launch(*ORBIT, "dev", *options)
        printed = dict(line(self.process).split("=", 1) for _ in range(6))
        assert printed.keys() >= {"ORBIT_URL", "ORBIT_CREDENTIALS_FILE", "ORBIT_MYSQL_DSN"}
        del printed["ORBIT_RECEIVER_DSN"], printed["ORBIT_RECEIVER_PRUNE_DSN"]
        self.environ = {"PATH": os.environ["PATH"], "PYTHONPATH": str(CHECKOUT), **printed}

    def orbit(self, *arguments: str) -> list[dict[str, Any]]:
        """Run a command. Return the JSON objects that it printed."""
        return [json.loads(one) for one in self.text(*arguments, "--json").splitlines()]

    def text(self, *arguments: str) -> str:
        """Run a command. Return the text that it printed."""
        done = subprocess.run(
            [*ORBIT, *arguments], env=self.environ, capture_output=True, text=True, timeout=30, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def submit(self, handler: str, payload: str, *options: str) -> str:
        """Submit a task. Return its id."""
        [task] = self.orbit("task", "submit", handler, "--payload", payload, *options)
        return str(task["task_id"])

    def ends(self, task_id: str, state: str) -> dict[str, Any]:
        """Wait until the task is in a state. Return the task."""
        found: list[dict[str, Any]] = []

        def is_there() -> bool:
            found[:] = self.orbit("task", "show", task_id, "--show-result")
            return bool(found[0]["state"] == state)

        wait_until(is_there, f"the task to be {state}")
        return found[0]
