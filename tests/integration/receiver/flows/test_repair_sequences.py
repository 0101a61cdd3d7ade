"""After a restore, a replay lets chords and tasks with `after` go on, and doubles no step."""

import subprocess
import sys

import pytest

from tests.support.checkout import ROOT


@pytest.mark.long
def test_a_backup_from_before_amid_or_after_the_flows():
    # A Celery worker changes its process, so this gets one of its own.
    command = [sys.executable, "-m", "tests.support.repairs.flows", "1", "6"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
