"""The generated lists that are committed in the manual agree with the code."""

import subprocess
import sys

import pytest

from docs.site import lists
from tests.support.checkout import ROOT

# In a process of its own, because click keeps the help option that a command got in an earlier test.
PRINT_OUTDATED = "from docs.site import lists; print(*lists.outdated())"


@pytest.mark.medium
def test_the_lists_are_current():
    outdated = subprocess.check_output([sys.executable, "-c", PRINT_OUTDATED], cwd=ROOT, text=True).split()
    assert outdated == [], f"run `{lists.COMMAND}`, and commit these pages"
