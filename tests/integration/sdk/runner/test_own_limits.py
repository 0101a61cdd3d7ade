"""The time limits that a handler in a child sets for itself."""

import json
import os
import re
import signal
import threading
import time
from types import SimpleNamespace

import pytest

from orbit.protocol.http.tasks import TaskState
from orbit.sdk.runner.processes.limits import TimeLimitReached, time_limits, time_limits_paused
from tests.support.sdk.runners import at_work, ended, quick


def limited(given):
    soft_s, hard_s, work = given
    try:
        with time_limits(soft_s, hard_s, TimeoutError):
            signal.alarm(0)  # the handler's own timer is another one
            {"sleep": lambda: time.sleep(600), "match": lambda: re.match("(a*)*b", "a" * 99), "none": int}.get(
                work, lambda: sum(range(10**15))
            )()
    except (TimeoutError, TimeLimitReached) as error:
        return [type(error).__name__, os.getpid()]
    return ["in time", os.getpid()]


@pytest.fixture
def runner():
    runner = quick(processes=True, concurrency=1)
    runner.handler("limited")(limited)
    return runner


async def test_each_limit_interrupts_its_own_task_and_only_a_hard_one_ends_the_child(runner):
    async with at_work(runner) as platform:
        given = [[0.05, 600, "sleep"], [0.05, None, "match"], [600, 600, "none"], [None, 0.05, "sleep"], [9, 9, "none"]]
        tasks = [platform.submit("limited", one) for one in given]
        assert await ended(platform) == [TaskState.SUCCEEDED] * 5
    ends, pids = zip(*(platform.tasks[one].result for one in tasks), strict=True)
    assert ends == ("TimeoutError", "TimeoutError", "in time", "TimeLimitReached", "in time")
    assert len(set(pids[:4])) == 1
    assert pids[4] != pids[0]


def locking(is_stuck):
    """Wait for the limit's signal in the Python code that takes a condition's lock."""
    held = threading.Lock()
    held.acquire()
    take = held.acquire if is_stuck else signal.pause
    lock = SimpleNamespace(acquire=None, release=None, locked=None, __enter__=take, __exit__=lambda *_: None)
    stage = "while taking the lock"
    try:
        with time_limits(0.5, None, TimeoutError), threading.Condition(lock):
            stage = "in the block, which releases it"
            time.sleep(600)
    except TimeoutError:
        return stage


async def test_a_soft_limit_leaves_no_lock_of_a_queue_held_but_ends_a_wait_for_one():
    runner = quick(processes=True, concurrency=2)
    runner.handler("locking")(locking)
    async with at_work(runner) as platform:
        tasks = [platform.submit("locking", is_stuck) for is_stuck in (False, True)]
        await ended(platform)
    ends = [platform.tasks[one].result for one in tasks]
    assert ends == ["in the block, which releases it", "while taking the lock"]


def pausing(limits):
    stage = "in the pause"
    try:
        with time_limits(*limits, TimeoutError):
            with time_limits_paused(600):
                time.sleep(1)
                stage = "after the pause"
            time.sleep(600)
    except (TimeoutError, TimeLimitReached) as error:
        return f"{type(error).__name__} {stage}"


@pytest.mark.long
async def test_a_limit_stands_still_in_a_pause_and_holds_again_after_it():
    runner = quick(processes=True, concurrency=2)
    runner.handler("pausing")(pausing)
    async with at_work(runner) as platform:
        tasks = [platform.submit("pausing", limits) for limits in ([0.5, None], [None, 0.5])]
        await ended(platform)
    ends = [platform.tasks[one].result for one in tasks]
    assert ends == ["TimeoutError after the pause", "TimeLimitReached after the pause"]


def never_done(given):
    limits, (most_s, each_s) = given
    try:
        with time_limits(*limits, TimeoutError):
            while True:
                with time_limits_paused(most_s):
                    time.sleep(each_s)
    except (TimeoutError, TimeLimitReached) as error:
        return type(error).__name__


async def test_a_limit_ends_a_pause_that_is_too_long_and_a_loop_of_pauses():
    runner = quick(processes=True, concurrency=4)
    runner.handler("never_done")(never_done)
    async with at_work(runner) as platform:
        cases = [[limits, pause] for pause in ([0.1, 600], [600, 0]) for limits in ([0.05, None], [None, 0.05])]
        tasks = [platform.submit("never_done", one) for one in cases]
        await ended(platform)
    assert [platform.tasks[one].result for one in tasks] == ["TimeoutError", "TimeLimitReached"] * 2


@pytest.mark.long
async def test_a_child_that_does_not_react_is_killed_and_its_limit_does_not_hit_the_next(runner):
    async with at_work(runner) as platform:
        stuck = platform.submit("limited", [None, 0.05, "compute"])
        platform.submit("limited", [None, None, "none"])
        assert await ended(platform) == [TaskState.NEEDS_REVIEW, TaskState.SUCCEEDED]
    (report,) = platform.tasks[stuck].attempts[0].reports
    assert report.error_code == "EXECUTION_DEADLINE"
    assert "test_own_limits.py" in json.loads(report.result)["line"]
