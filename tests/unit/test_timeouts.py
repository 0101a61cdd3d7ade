"""A test ends the time limit that it names, and no other timer of about that length."""

import asyncio
import time

import pytest

from tests.support.timeouts import time_out


async def limited(seconds):
    async with asyncio.timeout(seconds):
        await asyncio.Event().wait()


async def test_a_random_pause_is_not_taken_for_a_limit():
    # A node pauses for 60 to 75 s between its sums.
    pause, limit = asyncio.create_task(asyncio.sleep(74)), asyncio.create_task(limited(77))
    await asyncio.sleep(0)
    await time_out(77)
    with pytest.raises(TimeoutError):
        await limit
    assert pause.cancel()


async def test_a_stall_does_not_make_a_shorter_limit_look_longer(monkeypatch):
    loop = asyncio.get_running_loop()
    monotonic = time.monotonic
    with monkeypatch.context() as patch:
        patch.setattr(time, "monotonic", lambda: monotonic() - 15)
        loop.time()  # the last reading before a stall of 15 s
    async with asyncio.timeout(60):
        assert not any(one.lasts(77) for one in loop.timers())


async def test_what_is_left_of_a_budget_counts_as_that_budget():
    limit = asyncio.create_task(limited(76.5))
    await time_out(77)
    with pytest.raises(TimeoutError):
        await limit
