"""With child processes, a handler that hangs, crashes or leaks ends its own attempt, and nothing else."""

import asyncio
import functools
import json
import logging
import multiprocessing
import os
import queue
import resource
import signal
import socket
import subprocess
import time
from contextlib import closing
from logging.handlers import QueueHandler, QueueListener
from pathlib import Path

import pytest

from orbit.protocol.http.tasks import TaskState
from orbit.protocol.limits import Limits
from orbit.sdk import InvalidConfiguration, OrbitError, TaskContext, WorkerFailure, WorkerRunner
from orbit.sdk.testing import FakePlatform, Ignore
from tests.support.processes.waiting import is_alive, until, wait_until_gone
from tests.support.sdk import forking_worker
from tests.support.sdk.runners import at_work, counted, ended, quick
from tests.support.sdk.unruly import line_of, noted, with_handlers

SHORT_MS = 5_000
"""A tenth of it is for cleaning up, which must be enough on a busy machine."""


def worker(concurrency=1, **options):
    return with_handlers(quick(processes=True, concurrency=concurrency, **options))


async def result(platform, handler, payload=None):
    task_id = platform.submit(handler, payload)
    assert await ended(platform, task_id) == [TaskState.SUCCEEDED]
    return platform.tasks[task_id].result


async def evidence(platform, task_id, reports=1):
    """The code and the evidence of an UNKNOWN report."""
    assert await ended(platform, task_id) == [TaskState.NEEDS_REVIEW]
    (held,) = platform.tasks[task_id].attempts
    await platform.until(lambda: len(held.reports) >= reports)
    return held.reports[-1].error_code, json.loads(held.reports[-1].result)


def parent_of(pid):
    return int(subprocess.check_output(["ps", "-o", "ppid=", "-p", str(pid)]))


async def test_plain_handlers_share_a_child_and_async_ones_stay_in_the_worker():
    runner = worker()

    @runner.handler("async")
    async def in_loop(_):
        return os.getpid()

    @runner.handler("hidden")
    @functools.wraps(in_loop)
    def hidden(payload):
        return in_loop(payload)

    @runner.handler("echo")
    def echo(payload: str, context: TaskContext):
        return [payload[:200_000], len(payload), context.attempt_number, context.remaining_s > 200]

    @runner.handler("fails")
    def fails(_):
        raise WorkerFailure("BUSY", retryable=True, details=[1], retry_after_s=30)

    async with at_work(runner) as platform:
        child = await result(platform, "pid")
        assert await result(platform, "async") == os.getpid() != child
        assert await result(platform, "hidden") == child
        assert await result(platform, "echo", "x" * 490_000) == ["x" * 200_000, 490_000, 1, True]
        failed = platform.submit("fails")
        assert await ended(platform, failed) == [TaskState.FAILED]
        (report,) = platform.tasks[failed].attempts[0].reports
        assert (report.error_code, report.result, report.retry_after_ms) == ("BUSY", "[1]", 30_000)
    assert not is_alive(child)


async def test_a_crash_ends_one_attempt_and_names_its_cause(tmp_path):
    async with at_work(worker(2)) as platform:
        neighbour = platform.submit("waits", str(tmp_path))
        await noted(tmp_path, "began")
        causes = [await evidence(platform, platform.submit(name)) for name in ("segfaults", "is_killed", "exits")]
        (tmp_path / "go").touch()
        assert await ended(platform, neighbour) == [TaskState.SUCCEEDED]
    assert [(code, one["exception"], one.get("line")) for code, one in causes] == [
        ("HANDLER_CRASHED", "SIGSEGV", line_of("segfaults")),
        ("HANDLER_CRASHED", "SIGKILL", None),
        ("HANDLER_CRASHED", "EXIT_3", None),
    ]


@pytest.mark.long
async def test_at_their_time_limit_handlers_are_told_interrupted_and_killed_and_work_goes_on(tmp_path, caplog):
    names = ("receives", "resists", "holds_gil")
    runner = worker(3)
    async with at_work(runner) as platform:
        for name in names:
            (tmp_path / name).mkdir()
        tasks = [platform.submit(name, str(tmp_path / name), attempt_timeout_ms=SHORT_MS) for name in names]
        pids = [await noted(tmp_path / name, "began") for name in names] + [
            await noted(tmp_path / "resists", "program")
        ]
        await ended(platform)
        assert not any(is_alive(int(one)) for one in pids[:3]), "a report lets the next attempt begin"
        assert await noted(tmp_path / "receives", "cleaned up") == "DEADLINE"
        await until(lambda: not any(is_alive(int(one)) for one in pids))
        await counted(runner, lambda counts: counts.running == 0)
        await result(platform, "pid")
        assert runner.healthy
    for name, task_id in zip(names, tasks, strict=True):
        last = platform.tasks[task_id].attempts[0].reports[-1]
        assert (last.error_code, json.loads(last.result)["line"]) == ("EXECUTION_DEADLINE", line_of(name))
        assert line_of(name) in caplog.text


async def test_records_for_a_queue_reach_its_listeners_handlers(tmp_path):
    logger, records = logging.getLogger("queued"), queue.Queue()
    runner = worker()
    runner.handler("logs")(lambda text: logger.error("%s", text))
    with closing(logging.FileHandler(tmp_path / "log")) as file:
        listener = QueueListener(records, file)
        logger.addHandler(QueueHandler(records))
        listener.start()
        async with at_work(runner) as platform:
            await result(platform, "logs", "in a child")
        listener.stop()
        logger.handlers.clear()
    assert (tmp_path / "log").read_text() == "in a child\n"


@pytest.mark.long
async def test_hundreds_of_children_start(caplog):
    async with at_work(worker(300)) as platform:
        # All starts together take 15 s of CPU. So the deadline is for progress, which a busy machine makes too.
        for least in range(50, 301, 50):
            await platform.until(lambda least=least: any(one.capacity >= least for one in platform.connections))
    assert "cannot start" not in caplog.text


async def test_a_cancelled_handler_can_say_that_it_has_stopped(tmp_path):
    async with at_work(worker()) as platform:
        task_id = platform.submit("withdraws", str(tmp_path))
        told = int(await noted(tmp_path, "began"))
        platform.cancel(task_id)
        assert await ended(platform, task_id) == [TaskState.CANCELLED]
        assert await result(platform, "pid") != told


@pytest.mark.long
async def test_a_cancelled_handler_that_resists_is_killed(tmp_path):
    async with at_work(worker()) as platform:
        task_id = platform.submit("resists", str(tmp_path))
        await noted(tmp_path, "began")
        platform.cancel(task_id)
        code, found = await evidence(platform, task_id)
    assert (code, found["line"]) == ("CANCELLED_UNCONFIRMED", line_of("resists"))


@pytest.mark.parametrize("frozen", [False, True], ids=["no renewals", "frozen worker"])
async def test_a_child_is_gone_before_its_lease_ends(tmp_path, frozen):
    async with at_work(worker(), limits=Limits(task_lease_s=2.0, local_margin_s=1.2)) as platform:
        platform.misbehave("task.renew", Ignore())
        task_id = platform.submit("resists", str(tmp_path))
        pids = [int(await noted(tmp_path, step)) for step in ("began", "program")]
        for pid in pids:
            if frozen:
                wait_until_gone(pid)  # this blocks the worker's loop
            else:
                await until(lambda pid=pid: not is_alive(pid))
        assert platform.now < platform.tasks[task_id].attempts[0].lease_until
        assert (await evidence(platform, task_id))[0] == "LEASE_LOST"
        platform.cut()  # which ends the renewal that has no answer


async def test_renewals_keep_a_child_alive_beyond_its_first_lease(tmp_path):
    async with at_work(worker(), limits=Limits(task_lease_s=1.0)) as platform:
        task_id = platform.submit("waits", str(tmp_path))
        await platform.until(lambda: len(platform.saw("task.renew")) >= 5)
        (tmp_path / "go").touch()
        assert await ended(platform, task_id) == [TaskState.SUCCEEDED]


@pytest.mark.long
@pytest.mark.parametrize("stop", [WorkerRunner.halt, lambda runner: runner.stop(3)], ids=["halt", "short drain"])
async def test_a_stop_kills_and_reports(tmp_path, stop):
    runner = worker()
    async with at_work(runner) as platform:
        task_id = platform.submit("resists", str(tmp_path))
        pids = [int(await noted(tmp_path, step)) for step in ("began", "program")]
        await stop(runner)
        assert (await evidence(platform, task_id))[0] == "WORKER_STOPPED"
    await until(lambda: not any(map(is_alive, pids)))


async def test_a_child_is_replaced_after_its_tasks_or_its_memory():
    room = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if os.uname().sysname == "Darwin" else 1024)
    async with at_work(worker(max_tasks_per_child=3, max_bytes_per_child=room + 2**25)) as platform:
        pids = [await result(platform, "leaks", megabytes) for megabytes in (0, 0, 0, room // 2**20 + 33, 0, 0)]
    assert [pids.index(one) for one in pids] == [0, 0, 0, 3, 4, 4]


async def test_signals_and_forks_work_in_a_child():
    runner = worker()
    runner.handler("forks")(lambda kind: forking_worker.KINDS[kind]())

    @runner.handler("alarm")
    def alarm(_):
        signal.signal(signal.SIGALRM, lambda *_: 1 / 0)
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        with pytest.raises(ZeroDivisionError):
            time.sleep(600)
        return signal.alarm(600)  # what an earlier task has left

    async with at_work(runner) as platform:
        assert [await result(platform, "alarm") for _ in range(2)] == [0, 0]
        assert [await result(platform, "forks", kind) for kind in forking_worker.KINDS] == [
            *([1, 2], [1, 2], -signal.SIGTERM, True, True, 0, 3, 1)
        ]


async def test_a_child_does_not_share_the_workers_connections():
    runner = worker()
    with socket.create_server(("127.0.0.1", 0)) as server:
        ours = socket.create_connection(server.getsockname())
        peer, _ = server.accept()
    runner.handler("reads")(lambda _: ours.recv(10).decode())
    with ours, peer:
        peer.send(b"an answer")
        async with at_work(runner) as platform:
            assert await result(platform, "reads") == ""
        assert ours.recv(10) == b"an answer"


async def test_children_use_an_event_loop_from_before_the_fork_side_by_side():
    runner, both = worker(2), multiprocessing.get_context("fork").Barrier(2)
    with closing(asyncio.new_event_loop()) as loop:

        def use_loop():
            loop.run_until_complete(loop.run_in_executor(None, time.sleep, 0.001))

        @runner.handler("uses")
        def uses(_):
            both.wait()
            return len([use_loop() for _ in range(100)])

        await asyncio.to_thread(use_loop)  # so that its executor has a thread
        async with at_work(runner) as platform:
            assert await asyncio.gather(result(platform, "uses"), result(platform, "uses")) == [100, 100]


@pytest.mark.long
async def test_a_pipe_and_a_manager_of_multiprocessing_work_in_a_child():
    runner = worker()
    ours, theirs = multiprocessing.Pipe()
    with ours, theirs, multiprocessing.get_context("spawn").Manager() as manager:
        shared = manager.dict()
        shared["rate"] = 7
        runner.handler("sends")(lambda _: theirs.send(shared["rate"]))
        async with at_work(runner) as platform:
            await result(platform, "sends")
        assert ours.recv() == 7


@pytest.mark.long
async def test_the_programs_of_a_child_end_when_it_is_replaced():
    runner = worker(max_tasks_per_child=1)
    runner.handler("starts")(lambda _: os.posix_spawnp("sleep", ["sleep", "120"], os.environ))
    async with at_work(runner) as platform:
        program = await result(platform, "starts")
        await until(lambda: not is_alive(program))


async def test_a_child_that_cannot_start_takes_no_task(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("orbit.sdk.runner.processes.children.AGAIN_S", 0.05)
    fork, test = os.fork, os.getpid()

    def refusing():
        if os.getpid() != test and not Path(tmp_path, "allowed").exists():
            raise BlockingIOError
        return fork()

    monkeypatch.setattr(os, "fork", refusing)
    runner = worker()
    async with at_work(runner) as platform:
        task_id = platform.submit("pid")
        await until(lambda: runner.health.stalled is not None and platform.saw("worker.capacity") != [])
        assert platform.tasks[task_id].attempts == []
        (tmp_path / "allowed").touch()
        assert await ended(platform, task_id) == [TaskState.SUCCEEDED]
        assert runner.healthy
    assert caplog.text.count("cannot start") == 1


async def test_without_its_fork_server_the_worker_kills_its_children_and_ends(tmp_path):
    async with FakePlatform() as platform, platform.client() as client:
        running = asyncio.create_task(worker().run(client))
        task_id = platform.submit("holds_gil", str(tmp_path))
        child = int(await noted(tmp_path, "began"))
        os.kill(parent_of(child), signal.SIGKILL)
        with pytest.raises(OrbitError, match="children"):
            await running
        assert (await evidence(platform, task_id))[0] == "HANDLER_CRASHED"
    await until(lambda: not is_alive(child))


@pytest.mark.parametrize(
    "options", [{"processes": 8}, {"max_tasks_per_child": 5}, {"processes": True, "max_bytes_per_child": "1G"}]
)
def test_wrong_settings_are_refused(options):
    with pytest.raises(InvalidConfiguration):
        WorkerRunner(**options)
