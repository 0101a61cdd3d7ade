"""What ends a relay's pause. The pauses that must not end a test's pause are an hour long."""

import asyncio
import statistics
import time
from contextlib import contextmanager

import pytest

from orbit.runtime import load
from receiver.outbox import poll_timer
from receiver.outbox.poll_timer import PollTimer
from tests.support.processes.waiting import DEADLINE_S

HOUR_S = 3600


async def pause(timer):
    """Return how long the pause has lasted."""
    begun = time.monotonic()
    async with asyncio.timeout(DEADLINE_S):
        await timer.pause()
    return time.monotonic() - begun


@contextmanager
def busy_server(timer):
    """Announce a COMMIT whenever the relay lets the watch wait for one."""

    async def watch():
        while True:
            await timer.notify_commit()

    watching = asyncio.create_task(watch())
    try:
        yield
    finally:
        watching.cancel()


async def find_announced_row(timer):
    """Afterwards, the poll that follows a row has found nothing."""
    with busy_server(timer):
        await asyncio.sleep(0)
        await pause(timer)
        timer.note_rows_found()
        await pause(timer)


@pytest.fixture
async def relying(monkeypatch):
    """An Activity whose last row was announced, so that only announcements end its pauses."""
    monkeypatch.setattr(poll_timer, "WATCHING_PAUSE_S", HOUR_S)
    timer = PollTimer()
    await find_announced_row(timer)
    return timer


async def miss_a_row(timer, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(poll_timer, "WATCHING_PAUSE_S", 0.01)
        await pause(timer)
    timer.note_rows_found()


async def usual_pause_on_busy_server(timer):
    """The first COMMIT after a silence is followed at once, and a stall of this process also is a silence."""
    with busy_server(timer):
        await pause(timer)
        return statistics.median([await pause(timer) for _ in range(5)])


async def test_announcements_in_quick_succession_do_not_make_the_relay_spin(relying):
    assert await usual_pause_on_busy_server(relying) >= poll_timer.DEBOUNCE_S * 0.99


async def test_nor_do_they_long_after_a_row_that_was_not_announced(relying, monkeypatch):
    monkeypatch.setattr(poll_timer, "DEBOUNCE_S", 0.005)
    await miss_a_row(relying, monkeypatch)
    await asyncio.sleep(20 * poll_timer.DEBOUNCE_S)
    assert await usual_pause_on_busy_server(relying) >= poll_timer.DEBOUNCE_S * 0.99


async def test_a_relay_that_has_never_had_a_row_does_not_follow_a_busy_server(monkeypatch):
    monkeypatch.setattr(poll_timer, "MAX_PAUSE_S", 0.1)
    assert await usual_pause_on_busy_server(PollTimer()) >= 0.1 * 0.99


async def test_a_relay_that_stands_by_only_hurries_for_what_its_own_process_writes(monkeypatch):
    monkeypatch.setattr(poll_timer, "MAX_PAUSE_S", 0.001)
    monkeypatch.setattr(poll_timer, "STANDBY_PAUSE_S", 60)
    timer = PollTimer()
    timer.is_standby = True
    pausing = asyncio.create_task(pause(timer))
    assert not (await asyncio.wait([pausing], timeout=0.05))[0]
    timer.note_activity()
    await pausing


async def test_a_doubt_ends_the_wait_for_an_announcement(relying):
    pausing = asyncio.create_task(pause(relying))
    assert not (await asyncio.wait([pausing], timeout=0.05))[0]
    relying.note_watch_stopped()
    await pausing


async def test_after_a_row_that_was_not_announced_the_clock_counts_until_one_is(relying, monkeypatch):
    await miss_a_row(relying, monkeypatch)
    await pause(relying)
    await pause(relying)

    await find_announced_row(relying)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(relying.pause(), 0.05)


async def test_in_a_backlog_not_an_announcement_but_a_free_slot_ends_the_pause(monkeypatch):
    async def poll():
        with busy_server(timer):
            for _ in range(4):
                await timer.pause()

    monkeypatch.setattr(poll_timer, "BACKLOG_PAUSE_S", HOUR_S)
    monkeypatch.setattr(load, "SHARE", 1e9)
    timer = PollTimer()
    timer.note_rows_found()
    timer.has_backlog = lambda: True
    polling = asyncio.create_task(poll())
    assert not (await asyncio.wait([polling], timeout=0.2))[0]
    timer.has_backlog = lambda: False
    await asyncio.wait_for(polling, DEADLINE_S)
