"""What ends a relay's pause. The pauses that must not end a test's pause are an hour long."""

import asyncio
import time
from functools import partial
from itertools import count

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


@pytest.fixture
def endless_under_load(monkeypatch):
    monkeypatch.setattr(activity, "UNDER_LOAD_S", HOUR_S)
    monkeypatch.setattr(load, "SHARE", 1e9)


async def poll(rows_of_each, results):
    """Go through polls that find so many rows, each after so many results, on a server that commits all the time."""
    one = Activity(partial(next, count(results, results)))
    one.found()
    for rows in rows_of_each:
        await asyncio.gather(one.announce(), one.pause(rows))


@pytest.mark.usefixtures("endless_under_load")
@pytest.mark.parametrize("rows", [5, 0], ids=["more tasks than results", "only results"])
async def test_under_load_an_announcement_does_not_end_the_pause(rows):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(poll([rows] * 4, results=2), 0.2)


@pytest.mark.usefixtures("endless_under_load")
@pytest.mark.parametrize(
    ("rows", "results"), [(1, 0), (32, 32), (0, 0)], ids=["a chain", "senders that wait for results", "other commits"]
)
async def test_without_load_each_announcement_ends_the_pause(rows, results):
    await asyncio.wait_for(poll([rows] * 4, results), DEADLINE_S)
