"""docs/reference/receiver.md names every setting of MySQL that a start checks."""

from __future__ import annotations

import re

from orbit.mysql.checks.server import JUDGED, Requirements, judge
from tests.support.checkout import ROOT

WRONG = {
    **dict.fromkeys(JUDGED, "OFF"),
    "version": "8.0.1",
    "innodb_flush_method": "nosync",
    "binlog_format": "STATEMENT",
    "max_allowed_packet": "1024",
    "connection_memory_limit": "1024",
    "read_only": "ON",
    "wsrep_on": "ON",
}
# Only explains the version.
EXPLAINING = {"version_comment"}


def test_the_page_has_every_setting() -> None:
    section = (ROOT / "docs/reference/receiver.md").read_text().split("## MySQL settings\n", 1)[1].split("\n#", 1)[0]
    rows = {name for row in re.findall(r"^\| (`.*?) \|", section, re.MULTILINE) for name in re.findall(r"`(\w+)`", row)}
    assert rows == set(JUDGED) - EXPLAINING
    assert {problem.variable for problem in judge(WRONG, Requirements())} == rows - {
        "super_read_only",
        "enable_early_lock_release",
        "default_auto_increment_mode",
    }
