"""A type checker knows each task's payload and result."""

import re
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT


@pytest.mark.long
def test_mypy_reports_exactly_the_wrong_lines():
    file = "tests/support/receiver/apps/typed_app.py"
    said = subprocess.run([sys.executable, "-m", "mypy", file], cwd=ROOT, capture_output=True, text=True, check=False)
    lines = enumerate((ROOT / file).read_text().splitlines(), 1)
    wrong = {number for number, line in lines if line.endswith("# wrong")}
    assert {int(one) for one in re.findall(r":(\d+): error:", said.stdout)} == wrong != set(), said.stdout
