"""What a worker with an embedded Orbit says at its start and its end."""

import asyncio
import os
import pty
import signal
import sys

import pytest

from tests.support.checkout import ROOT
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import WAIT_S, message

CELERY = "tests.support.receiver.celery_apps.jobs:app"


@pytest.mark.long
async def test_it_says_what_it_serves_and_nothing_of_its_node(embedded):
    options = ("--queues", "slow", "--hostname", "mail@shop", "--page", "127.0.0.1:0")
    async with embedded.working(*options, app=CELERY) as worker:
        await eventually(lambda: embedded.sql("SELECT 1 FROM orbit_worker_instances"), bool)
        worker.send(signal.SIGTERM)
        assert (await worker.ended())[0] == 0
    (page,), (working,) = await worker.logged(message("page")), await worker.logged(message("working"))
    assert list(working.items())[4:] == [
        ("tasks", 1),
        ("concurrency", 2),
        ("processes", True),
        ("name", "mail@shop"),
        ("queues", "slow"),
        ("database", str(embedded.dsn)),
        ("page", page["url"]),
        ("encrypted", 0),
    ]
    assert embedded.dsn.password not in str(worker.log)
    of_the_start = {
        "receiver.consume.run",
        "receiver.commands.work",
        "orbit.sdk.runner.service",
        "receiver.outbox.relay",
    }
    assert {line["logger"] for line in worker.log if line["level"] == "info"} == of_the_start


@pytest.mark.long
async def test_the_greetings_are_there_for_debugging(embedded):
    async with embedded.working("--log-level", "DEBUG") as worker:
        (of_node,) = await worker.logged(message("worker greeted"))
        (of_worker,) = await worker.logged(lambda line: line["message"].startswith("worker: connected"))
    assert (of_node["level"], of_worker["level"]) == ("debug", "debug")


@pytest.mark.long
async def test_a_terminal_gets_plain_lines_at_any_level(embedded):
    ours, terminal = pty.openpty()
    command = ("cmd/receiver", "work", CELERY, "--log-level", "WARNING", "--hostname", "mail@shop")
    variables = {"PATH": os.environ["PATH"], **embedded.variables}
    process = await asyncio.create_subprocess_exec(sys.executable, *command, cwd=ROOT, env=variables, stderr=terminal)
    os.close(terminal)
    screen = asyncio.StreamReader()
    reading, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(screen), os.fdopen(ours, "rb", buffering=0)
    )
    try:
        async with asyncio.timeout(WAIT_S):
            shown = await screen.readuntil(b"embedded Orbit")
    finally:
        process.terminate()
        await process.wait()
        reading.close()
    lines = dict(line.split(maxsplit=1) for line in shown.decode().splitlines()[-5:])
    assert (lines["worker"], lines["queues"], lines["tasks"]) == (
        "mail@shop",
        "celery, slow",
        "6, of which 0 encrypted",
    )
    assert lines["database"].startswith(str(embedded.dsn))
