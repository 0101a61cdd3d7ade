"""`receiver work --reload`, in a process group of its own, as in a terminal."""

import asyncio
import os
import signal
import sys
from contextlib import suppress

import pytest

from orbit.sdk import OrbitClient
from tests.support.checkout import ROOT
from tests.support.processes.waiting import is_alive, until

SHOP = """
import os, pathlib, time
from receiver import App

app = App()

@app.task("block")
def block():
    pathlib.Path("pid").write_text(str(os.getpid()))
    pathlib.Path("pid").rename("begun")
    while not pathlib.Path("go").exists():
        time.sleep(0.02)
"""


class Running:
    """The command, whose child is in the middle of a task."""

    def __init__(self, folder, process):
        self.folder, self.process = folder, process

    async def logged(self, message, count=1):
        await until(lambda: (self.folder / "log").read_text().count(f'"{message}"') >= count)

    async def ended(self):
        async with asyncio.timeout(30):
            return await self.process.wait()

    async def finish_task(self):
        (self.folder / "go").touch()
        assert (await self.task.wait(30)).state == "SUCCEEDED"


@pytest.fixture
async def running(tmp_path, variables):
    (tmp_path / "shop.py").write_text(SHOP)
    command = (sys.executable, ROOT / "cmd/receiver", "work", "shop:app", "--reload")
    with (tmp_path / "log").open("w") as log:
        process = await asyncio.create_subprocess_exec(
            *command, cwd=tmp_path, env=variables, stderr=log, start_new_session=True
        )
    try:
        async with OrbitClient.from_environment(variables) as client:
            one = Running(tmp_path, process)
            one.task = await client.submit("block", None)
            await until((tmp_path / "begun").exists)
            one.child = int((tmp_path / "begun").read_text())
            yield one
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


@pytest.mark.long
async def test_one_ctrl_c_ends_it_with_a_drain(running):
    os.killpg(running.process.pid, signal.SIGINT)
    await running.logged("draining")
    await running.finish_task()
    assert await running.ended() == 0
    assert not is_alive(running.child)


@pytest.mark.long
async def test_sigterm_gives_the_whole_drain(running):
    running.process.terminate()
    await running.logged("draining")
    with pytest.raises(TimeoutError):  # watchfiles itself would kill the child after 5 s
        await running.task.wait(6.5)
    await running.finish_task()
    assert await running.ended() == 0


@pytest.mark.long
@pytest.mark.parametrize("send", [os.kill, os.killpg])
async def test_a_second_signal_cuts_the_drain_short(running, send):
    send(running.process.pid, signal.SIGTERM)
    await running.logged("draining")
    send(running.process.pid, signal.SIGINT)
    async with asyncio.timeout(20):  # less than the drain
        assert await running.ended() == 1
    assert not is_alive(running.child)


@pytest.mark.long
async def test_a_changed_file_restarts_it_after_a_drain(running):
    (running.folder / "shop.py").write_text(SHOP + "\n")
    await running.logged("draining")
    await running.finish_task()
    await running.logged("working", count=2)
    assert not is_alive(running.child)


@pytest.mark.long
async def test_the_child_of_a_killed_parent_drains_and_ends(running):
    running.process.kill()
    await running.logged("draining")
    await running.finish_task()
    await until(lambda: not is_alive(running.child))
