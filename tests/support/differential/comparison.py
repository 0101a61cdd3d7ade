"""Starts the process of an application, and compares the two outcomes of each of its functions."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from difflib import unified_diff
from pathlib import Path
from typing import NamedTuple

import pytest

from orbit.mysql.connection.application import TAKEN_OVER
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sandbox.mysql.server import admin_cursor
from tests.support.differential.differences import listed_difference
from tests.support.differential.projects import PROJECTS

ROOT = Path(__file__).parents[3]
DRIVER = os.environ.get("SITE_DRIVER", "PyMySQL")
SEED = os.environ.get("DIFFERENTIAL_SEED", "0")


class Outcomes(NamedTuple):
    own: dict
    handler: dict

    @property
    def differ(self):
        return self.own != self.handler

    def diff(self):
        own, handler = ([*outcome["seen"], outcome["end"], *outcome["rows"]] for outcome in self)
        return "\n".join(unified_diff(own, handler, "own connection", "handler", n=0, lineterm=""))

    def only_in_handler(self):
        return "\n".join(line for line in self.diff().splitlines() if line.startswith("+"))


class Variable(NamedTuple):
    """The value that each side has stored or else its error, and whether the receiver's start warns of the variable."""

    own: str
    handler: str
    is_named: bool

    @property
    def is_stored(self):
        return not str(self.handler).startswith("not stored")


def compare(server, project, *, seed=SEED, source=ROOT):
    """Return the outcomes of each function. A project that changes global variables needs a server of its own."""
    dsn = _new_database(server)
    options = [f"--seed={seed}", f"--source={source}"]
    command = [sys.executable, "-m", __package__, project, DRIVER, *options]
    with _global_variables(server, PROJECTS[project].server):
        output = _output_of(command, dsn.render())
    outcomes = {name: Outcomes(*pair) for name, pair in json.loads(output.splitlines()[-1]).items()}
    # A step with a mistake would fail on both sides, and so look equal.
    broken = {name: own["end"] for name, (own, _) in outcomes.items() if own["end"] != "committed" or not own["seen"]}
    assert not broken, f"these functions fail on the application's own connection: {broken}"
    return outcomes


def check(outcomes, project):
    """Fail unless exactly the listed steps differ."""
    listed = {name: entry for name in outcomes if (entry := listed_difference(name, project, DRIVER))}
    if unlisted := [name for name in outcomes if outcomes[name].differ and name not in listed]:
        pytest.fail(report(outcomes, unlisted), pytrace=False)
    for name, difference in listed.items():
        assert outcomes[name].differ, f"{name} no longer differs: remove it from the list and from the manual"
        assert difference.in_handler in outcomes[name].only_in_handler(), report(outcomes, [name])


def compare_variables(server, framework, place, names=TAKEN_OVER, *, together=False, source=ROOT):
    """Return a `Variable` for each name that the application can change. Without names, try all of the server."""
    options = [f"--source={source}", *(["--together"] if together else [])]
    command = [sys.executable, "-m", f"{__package__}.variables", framework, DRIVER, place, *names, *options]
    dsns = f"{_new_database(server).render()}\n{server.admin.render()}"
    output = _output_of(command, dsns)
    return {name: Variable(*outcome) for name, outcome in json.loads(output.splitlines()[-1]).items()}


def is_mix(name):
    return name.startswith("mix ")


def report(outcomes, names):
    """Describe how these functions differ, single steps first. In a mix, later lines follow from the first."""
    return "\n\n".join(f"{name}\n{outcomes[name].diff()[:1500]}" for name in sorted(names, key=is_mix))


def _output_of(command, given):
    # PyMySQL 1.2 would load the system's certificates for each connection, although it verifies none.
    variables = os.environ | {"SSL_CERT_FILE": os.devnull}
    return subprocess.check_output(command, input=given, cwd=ROOT, env=variables, text=True)


def _new_database(server):
    return server.create_account(server.create_database("differential"), [*PLATFORM_PRIVILEGES, "DROP"])


@contextmanager
def _global_variables(server, variables):
    before = {name: _swap_global(server, name, value) for name, value in variables.items()}
    try:
        yield
    finally:
        for name, value in before.items():
            _swap_global(server, name, value)


def _swap_global(server, name, value):
    with admin_cursor(server.admin) as cursor:
        cursor.execute(f"SELECT @@GLOBAL.{name}")
        (before,) = cursor.fetchone()
        cursor.execute(f"SET GLOBAL {name} = %s", [value])
    return before
