"""`python -m toxiproxy run`, as a process of its own before a real MySQL."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from typing import Any

import pytest
from websockets.asyncio.server import ServerConnection, serve
from websockets.exceptions import ConnectionClosed

import toxiproxy
from orbit.sandbox.mysql.server import admin_cursor
from tests.support.checkout import ROOT
from tests.support.database.proxied import DEADLINE_S, Table
from tests.support.processes.waiting import wait_until
from toxiproxy import Fault
from toxiproxy.choices import CHOICES, Options, chosen

# The command under the fault: insert a row through the DSN it was given, commit, say what became of it.
COMMITTER = """
import os, sys
from urllib.parse import unquote, urlsplit
import pymysql
dsn = urlsplit(os.environ["DEMO_DSN"])
connection = pymysql.connect(host=dsn.hostname, port=dsn.port, user=unquote(dsn.username),
                             password=unquote(dsn.password or ""), database=dsn.path[1:])
with connection.cursor() as cursor:
    cursor.execute("INSERT INTO t VALUES (%s)", int(sys.argv[1]))
try:
    connection.commit()
    print("committed")
except pymysql.err.OperationalError as error:
    print("lost", error.args[0])
sys.stdout.flush()
code = int(sys.argv[2])
if code < 0:
    os.kill(os.getpid(), -code)
sys.exit(code)
"""
# Waits for a signal and leaves with its number. Its child, in the same group, waits too; the mask is inherited, so
# that no signal comes too early for either.
WAITER = """
import signal, subprocess, sys
wanted = {int(sys.argv[1])}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
code = "import signal, sys; print('child', int(signal.sigwait({int(sys.argv[1])})))"
child = subprocess.Popen([sys.executable, "-c", code, sys.argv[1]])
print("ready", flush=True)
got = signal.sigwait(wanted)
child.wait()
sys.exit(got)
"""


def arguments(*options: str, command: tuple[str, ...]) -> list[str]:
    return [sys.executable, "-m", "toxiproxy", "run", "--dsn-env", "DEMO_DSN", *options, "--", *command]


def run(
    table: Table, *options: str, command: tuple[str, ...], dsn: str | None = None
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        arguments(*options, command=command),
        cwd=ROOT,
        env=os.environ | {"DEMO_DSN": dsn if dsn is not None else table.dsn.render()},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S * 3,
        check=False,
    )


def committer(number: int, code: int = 0) -> tuple[str, ...]:
    return (sys.executable, "-c", COMMITTER, str(number), str(code))


def has(table: Table, number: int) -> bool:
    with admin_cursor(table.dsn) as cursor:
        return bool(cursor.execute("SELECT 1 FROM t WHERE id = %s", (number,)))


def test_the_ok_is_dropped_and_this_is_reported_without_the_dsn_or_a_statement(table: Table) -> None:
    number = table.fresh()
    done = run(table, "--fault", "drop-commit-ok", "--end", "rst", command=committer(number, 7))
    assert (done.returncode, done.stdout) == (7, "lost 2013\n")
    assert "MySQL has committed and answers OK; DropCommitOk fired: the OK is dropped" in done.stderr
    assert "plain text only" in done.stderr
    assert has(table, number)
    assert not table.dsn.password or table.dsn.password not in done.stderr
    assert "VALUES" not in done.stderr


def test_the_ok_is_delayed_and_this_is_reported(table: Table) -> None:
    number = table.fresh()
    began = time.monotonic()
    done = run(table, "--fault", "delay-commit-ok", "--delay-ms", "700", command=committer(number))
    assert (done.returncode, done.stdout) == (0, "committed\n"), done.stderr
    assert time.monotonic() - began >= 0.7
    assert "MySQL has committed and answers OK; DelayCommitOk fired: the OK is held" in done.stderr
    assert done.stderr.splitlines()[-1].endswith("what was held is delivered")
    assert has(table, number)


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (("delay-commit-ok",), "needs --delay-ms"),
        (("delay-commit-ok", "--delay-ms", "5", "--end", "rst"), "takes no --end"),
        (("drop-commit-ok", "--delay-ms", "5"), "drop-commit-ok takes no --delay-ms"),
        (("drop-frame", "--frame", "event.ack"), "drop-frame needs --url-env, and not the other one"),
    ],
)
def test_options_that_do_not_belong_together_are_a_usage_error(
    table: Table, options: tuple[str, ...], reason: str
) -> None:
    done = run(table, "--fault", *options, command=("true",))
    assert done.returncode == 2
    assert reason in done.stderr


# The fault's options, what the command prints, and whether its row is there.
MYSQL = [
    (("refuse-connect",), "", False),
    (("cut-in-greeting",), "", False),
    (("cut-in-login", "--end", "rst"), "", False),
    (("cut-after-statement", "--statement", "1"), "lost 2013", False),
    (("cut-after-commit",), "lost 2013", True),
    (("hold-commit", "--delay-ms", "50"), "committed", True),
    (("drop-commit-ok", "--keep-bytes", "7"), "lost 2013", True),
    (("replace-commit-ok", "--errno", "1598", "--slice-bytes", "1"), "lost 1598", True),
]


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "said", "there"), MYSQL, ids=lambda value: value[0] if isinstance(value, tuple) else ""
)
def test_each_fault_of_mysql_can_be_chosen(table: Table, options: tuple[str, ...], said: str, there: bool) -> None:
    number = table.fresh()
    done = run(table, "--fault", *options, command=committer(number))
    assert f"fired: {CHOICES[options[0]].happens}" in done.stderr
    assert done.stdout.strip() == said
    # After cut-after-commit, the command may have ended before MySQL has committed.
    wait_until(lambda: has(table, number) is there, "the outcome of the COMMIT")


@pytest.mark.long
@pytest.mark.parametrize("fault", ["silent-connect", "dark-link"])
def test_a_silent_fault_of_mysql_can_be_chosen(table: Table, fault: str) -> None:
    waiting = "import os, socket; from urllib.parse import urlsplit; at = urlsplit(os.environ['DEMO_DSN'])\n"
    waiting += "link = socket.create_connection((at.hostname, at.port)); link.settimeout(0.3); link.recv(1)"
    done = run(table, "--fault", fault, command=(sys.executable, "-c", waiting))
    assert "TimeoutError" in done.stderr
    assert f"fired: {CHOICES[fault].happens}" in done.stderr


# For each argument, sends a message for each of its letters and prints one that comes back, until the connection ends.
TALKER = """
import os, sys
from websockets.sync.client import connect
from websockets.exceptions import ConnectionClosed
try:
    with connect(os.environ["DEMO_URL"].replace("http", "ws") + "/x", proxy=None, close_timeout=1) as connection:
        for names in sys.argv[1:]:
            for name in names:
                connection.send('{"type":"%s"}' % name)
            print(connection.recv(timeout=20))
except (ConnectionClosed, TimeoutError) as error:
    print(type(error).__name__)
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "said"),
    [
        (("drop-frame", "--frame", "a"), ['{"type":"b"}']),
        (("cut-before-frame", "--frame", "b", "--direction", "client"), ['{"type":"a"}', "ConnectionClosedError"]),
        (("cut-after-frame", "--frame", "a"), ['{"type":"a"}', "ConnectionClosedError"]),
        (("hold-frame", "--frame", "a", "--delay-ms", "20"), ['{"type":"a"}', '{"type":"b"}']),
        (("repeat-frame", "--frame", "a"), ['{"type":"a"}', '{"type":"a"}']),
    ],
    ids=str,
)
async def test_each_fault_of_a_websocket_can_be_chosen(options: tuple[str, ...], said: list[str]) -> None:
    async def echo(connection: ServerConnection) -> None:
        with suppress(ConnectionClosed):
            async for message in connection:
                await connection.send(message)

    async with serve(echo, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        command = (sys.executable, "-m", "toxiproxy", "run", "--url-env", "DEMO_URL", "--fault", *options)
        # The second answer shows that the first was dropped, without a wait for what never comes.
        rounds = ("ab",) if options[0] == "drop-frame" else ("a", "b")
        done = await asyncio.to_thread(
            subprocess.run,
            (*command, "--", sys.executable, "-c", TALKER, *rounds),
            cwd=ROOT,
            env=os.environ | {"DEMO_URL": url},
            capture_output=True,
            text=True,
            timeout=DEADLINE_S * 3,
            check=False,
        )
    assert done.stdout.splitlines() == said, done.stderr
    assert f"fired: {CHOICES[options[0]].happens}" in done.stderr


def test_every_fault_can_be_chosen() -> None:
    faults = {one.__name__ for one in vars(toxiproxy).values() if isinstance(one, type) and issubclass(one, Fault)}
    assert {chosen(name, needed(name), 1).name for name in CHOICES} == faults - {"Fault"}


def needed(name: str) -> Options:
    """Only the options that this fault needs."""
    given: dict[str, Any] = {"delay_ms": 1, "frame": "a"}
    return Options(**{option: value for option, value in given.items() if option in CHOICES[name].needs})


def test_the_commit_is_dropped_and_this_is_reported(table: Table) -> None:
    number = table.fresh()
    done = run(table, "--fault", "cut-before-commit", command=committer(number))
    assert (done.returncode, done.stdout) == (0, "lost 2013\n")
    assert (
        "the client sends COMMIT in an open transaction;"
        " CutBeforeCommit fired: COMMIT is dropped, and MySQL never sees it" in done.stderr
    )
    assert not has(table, number)


@pytest.mark.long
def test_a_command_that_a_signal_killed_has_the_shells_exit_code(table: Table) -> None:
    done = run(table, "--fault", "drop-commit-ok", command=committer(table.fresh(), -signal.SIGKILL))
    assert (done.returncode, done.stdout) == (137, "lost 2013\n")


def test_a_fault_that_never_fired_is_a_failure(table: Table) -> None:
    number = table.fresh()
    done = run(table, "--fault", "drop-commit-ok", "--nth", "2", command=committer(number))
    assert (done.returncode, done.stdout) == (1, "committed\n")
    assert "drop-commit-ok did not occur" in done.stderr.splitlines()[-1]
    assert has(table, number)


@pytest.mark.long
def test_what_cannot_be_judged_is_a_failure(table: Table) -> None:
    text = COMMITTER.replace("connection.commit()", "connection.query('BEGIN')")
    command = (sys.executable, "-c", text, str(table.fresh()), "0")
    done = run(table, "--fault", "drop-commit-ok", command=command)
    assert done.returncode == 1
    assert "unrecognised BEGIN" in done.stderr.splitlines()[-1]


@pytest.mark.long
@pytest.mark.parametrize(
    ("dsn", "reason"),
    [
        ("", "DEMO_DSN is not set"),
        ("mysql://u:secret@db/d?ssl_ca=/x", "it asks for TLS"),
        ("nonsense:secret", "it is not of the form"),
    ],
)
def test_a_dsn_that_cannot_be_used_is_a_usage_error(table: Table, dsn: str, reason: str) -> None:
    done = run(table, "--fault", "drop-commit-ok", command=("true",), dsn=dsn)
    assert done.returncode == 2
    assert reason in done.stderr
    assert "secret" not in done.stderr


def test_a_command_that_is_not_there_is_said(table: Table) -> None:
    done = run(table, "--fault", "drop-commit-ok", command=("/no/such/command",))
    assert done.returncode == 1
    assert "/no/such/command cannot be run: No such file or directory" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_signals_reach_the_command_and_its_children(table: Table, number: signal.Signals) -> None:
    command = (sys.executable, "-c", WAITER, str(int(number)))
    process = subprocess.Popen(
        arguments("--fault", "drop-commit-ok", command=command),
        cwd=ROOT,
        env=os.environ | {"DEMO_DSN": table.dsn.render()},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    process.send_signal(number)
    out, err = process.communicate(timeout=DEADLINE_S * 3)
    assert out == f"child {number.value}\n"
    # The command left with the signal's number; the fault had not fired, and that is what counts.
    assert process.returncode == 1
    assert "did not occur" in err
