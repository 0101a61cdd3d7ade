"""Pages take a tenth of the event loop's time, however their work is divided."""

import asyncio
import gc
import math
import time

import pytest

from orbit.page.share import TimeShare, following_tasks, rest_until, uninterrupted
from tests.support.timeouts import turns

pytestmark = pytest.mark.lowest


@pytest.mark.parametrize("took_s", [0.001, 0.05, 0.9])
def test_a_flood_of_pages_gets_a_tenth_of_the_time(took_s):
    now, until, spent = 0.0, -math.inf, 0.0
    while (now := max(now, until)) < 1000:
        until = rest_until(until, now, now + took_s)
        now, spent = now + took_s, spent + took_s
    assert spent == pytest.approx(100, abs=2)


@pytest.mark.parametrize("took_s", [0.6, 3, 600])
def test_one_slow_page_does_not_make_the_next_one_wait(took_s):
    assert rest_until(-math.inf, 0, took_s) <= took_s


def compute(seconds):
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        pass


async def test_the_tasks_of_a_page_are_in_its_share(monkeypatch):
    monkeypatch.setattr("orbit.page.share.BURST_S", 0.002)

    async def count():
        for _ in range(10):
            compute(0.001)
            await asyncio.sleep(0)
        return 10

    async def page():
        return await asyncio.gather(count(), count(), count())

    begun = time.monotonic()
    with following_tasks():
        assert await TimeShare().run(page()) == [10, 10, 10]
    assert time.monotonic() - begun > 0.25
    assert asyncio.get_running_loop().get_task_factory() is None


@pytest.fixture
def tiny(monkeypatch):
    """A share in which a step of 2 ms is followed by a rest of many minutes."""
    monkeypatch.setattr("orbit.page.share.BURST_S", 0.001)
    monkeypatch.setattr("orbit.page.share.SHARE", 1e-6)
    return TimeShare()


async def test_a_page_that_rests_keeps_its_time_limit_and_holds_up_no_other_task(tiny):
    steps = []

    async def step(name):
        for _ in range(3):
            compute(0.002)
            steps.append(name)
            await asyncio.sleep(0)

    async def page():
        try:
            async with asyncio.timeout(None) as limits["page"], asyncio.TaskGroup() as group:
                group.create_task(step("page"))
                group.create_task(step("never begun")).cancel()
        except TimeoutError:
            return "too late"

    limits = {}
    with following_tasks():
        showing = asyncio.create_task(tiny.run(page()))
        await turns()
        await asyncio.create_task(step("receiver"))
        assert (steps.count("page") < 3, steps.count("receiver"), showing.done()) == (True, 3, False)
        limits["page"].reschedule(0)
        assert await showing == "too late"
    gc.collect()  # a coroutine that was never awaited would now warn


async def test_a_page_does_not_rest_while_others_may_wait_for_it(tiny):
    steps = []

    async def page():
        for name in ("first", "second"):
            async with uninterrupted():
                for _ in range(3):
                    compute(0.002)
                    await asyncio.sleep(0)
                    steps.append(name)

    showing = asyncio.create_task(tiny.run(page()))
    await turns()
    assert steps == ["first"] * 3
    showing.cancel()
    await asyncio.wait([showing])
