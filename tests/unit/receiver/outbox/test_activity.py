"""What ends a relay's pause. The pauses that must not end a test's pause are an hour long."""

import asyncio
import time

import pytest

from orbit.runtime import load
from receiver.outbox import activity
from receiver.outbox.activity import Activity
from tests.support.processes.waiting import DEADLINE_S

HOUR_S = 3600


async def pause(one, *, announced=False):
    """Return how long the pause has lasted."""
    begun = time.monotonic()
    async with asyncio.timeout(DEADLINE_S):
        await asyncio.gather(one.pause(), *([one.announce()] if announced else []))
    return time.monotonic() - begun


@pytest.fixture
async def relying(monkeypatch):
    """An Activity whose last row was announced, so that only announcements end its pauses."""
    monkeypatch.setattr(activity, "ANNOUNCED_S", HOUR_S)
    one = Activity()
    one.found()
    await pause(one, announced=True)
    one.found()
    return one


async def test_announcements_in_quick_succession_do_not_make_the_relay_spin(relying):
    assert min([await pause(relying, announced=True) for _ in range(3)]) >= activity.GAP_S * 0.99


async def test_a_relay_that_has_never_had_a_row_does_not_follow_a_busy_server(monkeypatch):
    monkeypatch.setattr(activity, "LONGEST_S", 0.2)
    assert await pause(Activity(), announced=True) >= 0.2 * 0.99


async def test_a_doubt_ends_the_wait_for_an_announcement(relying):
    pausing = asyncio.create_task(pause(relying))
    assert not (await asyncio.wait([pausing], timeout=0.05))[0]
    relying.doubt()
    await pausing


async def test_after_a_row_that_was_not_announced_the_clock_counts_until_one_is(relying, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(activity, "ANNOUNCED_S", 0.01)
        await pause(relying)
    relying.found()
    await pause(relying, announced=True)  # the relay's own claim, after which it finds nothing
    await pause(relying)

    await pause(relying, announced=True)
    relying.found()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(relying.pause(), 0.05)


async def test_in_a_backlog_not_an_announcement_but_a_free_slot_ends_the_pause(monkeypatch):
    async def poll():
        for _ in range(4):
            await asyncio.gather(one.announce(), one.pause())

    monkeypatch.setattr(activity, "UNDER_LOAD_S", HOUR_S)
    monkeypatch.setattr(load, "SHARE", 1e9)
    one = Activity()
    one.found()
    one.has_backlog = lambda: True
    polling = asyncio.create_task(poll())
    assert not (await asyncio.wait([polling], timeout=0.2))[0]
    one.has_backlog = lambda: False
    await asyncio.wait_for(polling, DEADLINE_S)
