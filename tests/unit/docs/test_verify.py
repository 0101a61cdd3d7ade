"""docs/reference/stored-events.md says what each problem of `receiver verify` means, and what to do about it."""

import re

from receiver.core.repair.verify.rules import Problem
from tests.support.checkout import ROOT


def test_each_problem_has_a_meaning_and_advice():
    page = (ROOT / "docs/reference/stored-events.md").read_text()
    meanings, advice = re.findall(r"^\| problem .*\n((?:\|.*\n)+)", page, re.MULTILINE)
    for table in (meanings, advice):
        first_cells = " ".join(re.findall(r"^\| (`.*?) \|", table, re.MULTILINE))
        assert sorted(re.findall(r"`(\w+)`", first_cells)) == sorted(Problem)
