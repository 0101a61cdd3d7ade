"""The manual names every setting of MySQL that a start checks."""

from __future__ import annotations

import re

from orbit.mysql.checks.server import JUDGED
from tests.support.checkout import ROOT

# The page speaks of a supported version and a writable server instead.
DESCRIBED_IN_WORDS = {"version", "version_comment", "read_only", "super_read_only"}


def test_the_page_has_every_setting() -> None:
    page = (ROOT / "docs/reference/receiver.md").read_text()
    section = page.split("## MySQL settings\n", 1)[1].split("\n#", 1)[0]
    rules = (ROOT / "docs/reference/mysql-rules.md").read_text()
    assert set(re.findall(r"`(\w+)`", section + rules)) == set(JUDGED) - DESCRIBED_IN_WORDS | {"ORBIT_MYSQL_WAIVE"}
