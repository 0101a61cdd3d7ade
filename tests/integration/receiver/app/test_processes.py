"""`receiver work` with child processes, and what it says about itself without them."""

import json
import os
import shutil
import signal
import socket
import subprocess
from contextlib import asynccontextmanager, suppress

import httpx
import pytest

from orbit.sandbox.mysql.ports import free_port
from orbit.sdk import OrbitClient
from tests.support.checkout import ROOT
from tests.support.platform.spans import recording, span_id
from tests.support.processes import linux
from tests.support.processes.waiting import eventually, is_alive, until
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables
from tests.support.sdk.unruly import line_of, noted

APP = "tests.support.receiver.apps.child_process_jobs:app"


@pytest.fixture
def variables(tmp_path, node, credentials, receiver):
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)


@asynccontextmanager
async def working(variables, *options, app=APP):
    async with (
        ReceiverProcess("work", app, *options, variables=variables) as process,
        OrbitClient.from_environment(variables) as client,
    ):
        await process.logged(message("working"))
        yield process, client


def descendants(pid):
    pairs = [line.split() for line in subprocess.check_output(["ps", "-A", "-o", "pid=,ppid="], text=True).splitlines()]
    found = [pid]
    for parent in found:
        found += [int(child) for child, of in pairs if int(of) == parent]
    return found[1:]


async def test_results_are_stored_beside_a_task_that_holds_the_gil_and_one_that_crashes(variables, shop, tmp_path):
    async with working(variables) as (_, client):
        await client.submit("holds_gil", str(tmp_path))
        await noted(tmp_path, "began")
        for name in ("segfaults", "pid"):
            await (await client.submit(name, None)).wait(30)
        views = await eventually(lambda: shop.sql("SELECT state FROM receiver_task_views"), lambda rows: len(rows) == 2)
        assert sorted(row["state"] for row in views) == ["NEEDS_REVIEW", "SUCCEEDED"]
        assert [one.cause for one in (await client.list_task_causes()).causes] == [f"SIGSEGV at {line_of('segfaults')}"]


async def test_a_killed_worker_takes_its_children_and_their_programs_with_it(variables, tmp_path):
    async with working(variables) as (process, client):
        await client.submit("resists", str(tmp_path))
        (busy := tmp_path / "busy").mkdir()
        await client.submit("holds_gil", str(busy))
        for folder in (tmp_path, busy):
            await noted(folder, "began")
        pids = descendants(process.pid)
        assert int(await noted(tmp_path, "program")) in pids
        process.send(signal.SIGKILL)
        await until(lambda: not any(map(is_alive, pids)))


@pytest.mark.parametrize("which", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)])
async def test_a_signal_to_all_processes_drains(variables, tmp_path, which):
    async with working(variables) as (process, client):
        task = await client.submit("waits", str(tmp_path))
        await noted(tmp_path, "began")
        for pid in (*(pids := descendants(process.pid)), process.pid):
            os.kill(pid, which)
        await process.logged(message("draining"))
        (tmp_path / "go").touch()
        assert (await process.ended())[0] == 0
        assert await task.result(timeout=30) == "went on"
    assert not any(map(is_alive, pids))


@pytest.mark.long
async def test_libraries_work_in_a_child_and_a_new_child_has_its_parents_code(variables, tmp_path):
    traced, spans = recording(tmp_path)
    code = shutil.copy(ROOT / "tests/support/receiver/apps/child_process_jobs.py", tmp_path / "deployed.py")
    variables |= traced | {"APP_CONFIGURES": "dictConfig", "APP_LOG": str(tmp_path / "log")}
    async with working(variables, "--max-tasks-per-child", "1", app="deployed:app") as (process, client):
        code.write_text(code.read_text().replace('"first"', '"a later one"'))
        assert [await (await client.submit("usual", None)).result(timeout=30) for _ in range(3)] == [
            ["first", True]
        ] * 3
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "printed in a child\n" * 3)
    log = (tmp_path / "log").read_text()
    assert log.count("own WARNING shop logged in a child") == log.count('sentry ["logged in a child"') == 3
    found = [json.loads(line) for line in spans.read_text().splitlines()]
    parents = {one["parent_id"] for one in found if one["name"] == "traced in a child"}
    assert parents == {span_id(one) for one in found if one["name"] == "run usual"}
    assert len(parents) == 3


async def test_with_threads_a_worker_whose_places_are_all_held_is_not_alive(variables, tmp_path):
    linux.need("systemd's sockets")
    address = f"127.0.0.1:{free_port()}"
    variables |= {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "100000"}

    def heard():
        said = []
        with suppress(BlockingIOError):
            while True:
                said.append(systemd.recv(100))
        return said

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(variables["NOTIFY_SOCKET"])
        systemd.setblocking(False)
        options = ("--threads", "--concurrency", "1", "--http", address)
        async with working(variables, *options) as (_, client), httpx.AsyncClient(base_url=f"http://{address}") as http:
            await client.submit("waits", str(tmp_path), attempt_timeout_s=1)
            await eventually(lambda: http.get("/livez"), lambda page: page.status_code == 503)
            assert b"WATCHDOG=1" in heard()
            for _ in range(5):  # each request takes as long as the watchdog's pause
                assert (await http.get("/readyz")).status_code == 503
            assert heard() == []
            (tmp_path / "go").touch()
            await eventually(lambda: http.get("/livez"), lambda page: page.status_code == 200)
            await until(lambda: b"WATCHDOG=1" in heard())


@pytest.mark.long
async def test_with_threads_a_crash_names_its_line(variables):
    async with working(variables, "--threads") as (process, client):
        await client.submit("segfaults", None)
        assert (await process.ended())[0] == -signal.SIGSEGV
    assert any(f'unruly.py", line {line_of("segfaults").rpartition(":")[2]} ' in line for line in process.noise)


@pytest.mark.parametrize("options", ["--threads --max-tasks-per-child 5", "--max-memory-per-child 200000"])
async def test_wrong_options_are_refused(variables, options):
    async with ReceiverProcess("work", APP, *options.split(), variables=variables) as process:
        assert (await process.ended())[0] == 2
    assert "child" in process.noise[-1]
