"""Lines have their level in systemd's journal, and nowhere else. A socket stands in for journald."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
from typing import Final

import pytest

from orbit.runtime.process.journal import LINE_BYTES
from tests.support.checkout import ROOT

ERROR, WARNING, INFO = 3, 4, 6

SERVICE: Final = """
import logging, os, sys, warnings
from orbit.runtime.logs import configure_logging, get_logger, log_each

configure_logging()
warnings.filterwarnings("ignore", ".* is multi-threaded")  # since Python 3.12, about the fork below
get_logger("receiver.test").info("ours")
log_each("receiver.test", "warning", "each", [{"row": 1}, {"row": 2}])
logging.getLogger("shop").warning("two\\nlines")
try:
    raise KeyError("北" * 30_000)
except KeyError:
    logging.getLogger("shop").exception("北" * 30_000)
sys.stderr.buffer.drain(30)
if os.fork() == 0:
    logging.getLogger("shop").error("in a child")
    os._exit(0)
os.wait()
"""

WITH_OWN_HANDLER: Final = """
import logging
from orbit.runtime.task_logs import name_tasks_on_consoles

logging.basicConfig(format={format!r})
name_tasks_on_consoles()
logging.getLogger("shop").warning("two\\nlines")
"""


def lines_of(*arguments: str, is_journal: bool = True) -> tuple[int, list[str]]:
    """Run Python with a socket as its stderr. JOURNAL_STREAM names that socket, or another one."""
    ours, theirs = socket.socketpair()
    named = os.fstat((theirs if is_journal else ours).fileno())
    variables = {"PATH": os.environ["PATH"], "JOURNAL_STREAM": f"{named.st_dev}:{named.st_ino}"}
    with ours, subprocess.Popen([sys.executable, *arguments], cwd=ROOT, env=variables, stderr=theirs) as process:
        theirs.close()
        ours.settimeout(60)
        with ours.makefile(encoding="utf-8") as stream:
            lines = stream.read().splitlines()
    return process.returncode, lines


def entry(line: str) -> tuple[int, str]:
    """Return the priority and the message that journald makes of a line."""
    assert len(line.encode()) < LINE_BYTES
    found = re.fullmatch(r"<([0-7])>(.*)", line)
    assert found, line
    return int(found[1]), found[2]


def test_each_record_has_its_level_and_is_json() -> None:
    _, lines = lines_of("-c", SERVICE)
    records = [(priority, json.loads(text)) for priority, text in map(entry, lines)]
    assert [(priority, record["message"][:10]) for priority, record in records] == [
        (INFO, "ours"),
        (WARNING, "each"),
        (WARNING, "each"),
        (WARNING, "two\nlines"),
        (ERROR, "北" * 10),
        (ERROR, "in a child"),
    ]


def test_a_process_that_has_only_inherited_the_variable_writes_whole_and_plain_json() -> None:
    _, lines = lines_of("-c", SERVICE, is_journal=False)
    assert "北" * 30_000 in [json.loads(line)["message"] for line in lines]


@pytest.mark.parametrize(
    ("its_format", "expected"), [("%(message)s", ["<4>two", "<4>lines"]), ("<5>%(message)s", ["<5>two", "lines"])]
)
def test_a_plain_handler_gives_the_level_to_all_lines_unless_it_has_a_priority_of_its_own(
    its_format: str, expected: list[str]
) -> None:
    assert lines_of("-c", WITH_OWN_HANDLER.format(format=its_format)) == (0, expected)


@pytest.mark.parametrize(
    ("command", "named"),
    [
        (("cmd/receiver", "work", "--http", "nonsense"), "--http"),
        pytest.param(("cmd/receiver", "consume"), "is not set", marks=pytest.mark.long),
        pytest.param(("cmd/orbit", "serve"), "ORBIT_MYSQL_DSN", marks=pytest.mark.long),
    ],
)
def test_the_reason_of_a_failed_start_is_an_error(command: tuple[str, ...], named: str) -> None:
    code, (line,) = lines_of(*command)
    priority, text = entry(line)
    assert (code, priority, named in text) == (2, ERROR, True)
