"""The four commands with closed and full streams: one line and a code of the table, never a traceback."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

ID = "a" * 32
# Nobody listens there: whatever is sent fails with 1.
SETTINGS = {
    "ORBIT_URL": "http://127.0.0.1:1",
    "ORBIT_TOKEN": "t" * 43,
    "ORBIT_QUEUE_ID": ID,
    "ORBIT_SUBSCRIPTION_ID": ID,
    "ORBIT_RECEIVER_DSN": "mysql://user:password@127.0.0.1:1/receiver",
    "ORBIT_MYSQL_DSN": "mysql://user:password@127.0.0.1:1/orbit",
}
FULL = "error: standard output cannot be written: No space left on device\n"
CLOSED = "error: standard output is closed\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "redirection", "code", "says"),
    [
        ("receiver --help", ">/dev/full", 1, FULL),
        ("receiver --help", ">&-", 1, CLOSED),
        ("orbit task --help", ">/dev/full", 1, FULL),
        ("orbit-admin --version", ">&-", 1, CLOSED),
        ("orbit-sandbox --help", ">/dev/full", 1, FULL),
        ("orbit task submit a --from -", "<&-", 1, "error: standard input is closed\n"),
        ("orbit task nothing", "2>/dev/full", 2, ""),
        ("orbit-admin nothing", "2>&-", 2, ""),
        ("orbit serve", "<&- >&- 2>&-", 1, ""),
        ("receiver init", "2>/dev/full", 1, ""),
        ("receiver consume", "<&- 2>&-", 1, ""),
    ],
)
def test_a_stream_that_is_closed_or_full_is_one_line_and_a_code(
    command: str, redirection: str, code: int, says: str
) -> None:
    done = subprocess.run(
        ["sh", "-c", f'exec "$0" cmd/{command} {redirection}', sys.executable],
        cwd=ROOT,
        env=SETTINGS,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stdout, done.stderr) == (code, "", says)


@pytest.mark.parametrize("lines", [1, 10_000])
def test_a_command_whose_reader_has_left_ends_as_a_shell_says_and_says_nothing(lines: int) -> None:
    program = f"""
from orbit.launch import run_command
run_command(lambda: [print("text") for _ in range({lines})])
"""
    read, write = os.pipe()
    os.close(read)
    try:
        done = subprocess.run(
            [sys.executable, "-c", program],
            cwd=ROOT,
            env={},
            stdout=write,
            stderr=subprocess.PIPE,
            timeout=60,
            check=False,
        )
    finally:
        os.close(write)
    assert (done.returncode, done.stderr) == (141, b"")


@pytest.mark.parametrize(
    ("command", "says"),
    [
        (b"orbit task submit a\xff", "argument 3 (a\\xff) is not UTF-8"),
        (b"orbit task submit a --payload=secret\xff", "argument 4 (after --payload) is not UTF-8"),
        (b"receiver init --log-level secret\xff", "argument 3 (after --log-level) is not UTF-8"),
    ],
)
def test_an_argument_that_is_not_utf_8_is_named(command: bytes, says: str) -> None:
    done = subprocess.run(
        [sys.executable.encode(), *(b"cmd/" + command).split()],
        cwd=ROOT,
        env=SETTINGS,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stdout, done.stderr) == (2, "", f"error: {says}\n")


@pytest.mark.parametrize("encoding", ["ascii", "latin-1", "utf-8"])
def test_what_stdout_cannot_encode_is_escaped_as_in_json(encoding: str) -> None:
    text = "a \N{GRINNING FACE} \N{PILE OF POO}"
    program = """
import sys
from orbit.launch import run_command
from orbit.runtime.output import write_lines
run_command(lambda: write_lines(sys.argv[1]))
"""
    done = subprocess.run(
        [sys.executable, "-c", program, text],
        cwd=ROOT,
        env={"PYTHONIOENCODING": encoding, "PYTHONUTF8": "1"},
        capture_output=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, b"")
    expected = text if encoding == "utf-8" else json.dumps(text)[1:-1]
    assert done.stdout.decode() == f"{expected}\n"


def test_signals_are_handled_before_anything_large_is_imported() -> None:
    program = """
import signal, sys
from orbit.runtime.process.lifetime import begin
import orbit.launch
begin()
print(callable(signal.getsignal(signal.SIGTERM)), {"asyncio", "click", "logging", "ssl"} & set(sys.modules))
"""
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stdout) == (0, "True set()\n"), done.stderr
