"""Commands for a user id without a name, a home, a locale or a folder to write to, as containers have it."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

# What Python 3.13 does if neither the environment nor passwd has the name. Older versions raise KeyError.
PROGRAM = """
import getpass, os, sys

def getuser():
    if name := os.environ.get("LOGNAME"):
        return name
    raise OSError("No username set in the environment")

getpass.getuser = getuser
sys.path.insert(0, sys.argv[1])
import orbit.cli.main, orbit.sandbox.cli, orbit.sandbox.dev, orbit.server.run.admin, orbit.server.run.cli, receiver.cli
import receiver.cli.commands.consume
assert "LOGNAME" not in os.environ
"""


@pytest.mark.long
def test_every_command_can_be_imported_by_a_user_without_a_name() -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(ROOT)],
        cwd="/proc",  # nobody can write there
        env={},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
