"""Outages: when probes come, what ends one, and what an outage right after the last one does to the waits."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from orbit.mysql.checks.server import Problem
from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage
from receiver.inbox.policy import probe_delay
from receiver.observe.outage import Outage
from receiver.setup.startup import DatabaseRefused
from tests.support.wire.events import an_event

OPEN = NotCommitted(1205, Kind.RETRY, Stage.WORKING)
AWAY = NotCommitted(2003, Kind.RECONNECT, Stage.OPENING)
CHANGED = DatabaseRefused([Problem("sync_binlog", "0", "1")])


class Rig:
    """An outage with a sleep that the test ends itself, and a check that fails as it is told."""

    def __init__(self) -> None:
        self.slept: list[float] = []
        self.failures: list[Exception] = []
        self.paused = 0
        self.resumed = 0
        self._sleeping = asyncio.Event()
        self._wake = asyncio.Event()
        self.answers = True
        self.outage = Outage(sleep=self._sleep, jitter=lambda: 1.0, look_s=0)

    async def _sleep(self, delay_s: float) -> None:
        self.slept.append(delay_s)
        self._sleeping.set()
        await self._wake.wait()
        self._wake.clear()

    async def _check(self) -> None:
        if self.failures:
            raise self.failures.pop(0)

    async def _look(self) -> None:
        if not self.answers:
            raise AWAY

    def _pause(self) -> None:
        self.paused += 1

    def _resume(self) -> None:
        self.resumed += 1

    async def probe(self) -> None:
        """Let the next wait end and the check after it run, up to the next wait or the resumption."""
        async with asyncio.timeout(10):
            await self._sleeping.wait()
            self._sleeping.clear()
            resumed = self.resumed
            self._wake.set()
            while not self._sleeping.is_set() and self.resumed == resumed:
                await asyncio.sleep(0)

    @asynccontextmanager
    async def watched(self) -> AsyncIterator[None]:
        task = asyncio.create_task(
            self.outage.watch(self._check, look=self._look, pause=self._pause, resume=self._resume)
        )
        yield
        task.cancel()
        await asyncio.wait({task})
        assert task.cancelled()


async def test_without_an_outage_nothing_is_probed() -> None:
    rig = Rig()
    async with rig.watched():
        for _ in range(10):
            await asyncio.sleep(0)
    assert (rig.slept, rig.resumed, rig.outage.lasts) == ([], 0, False)


async def test_an_outage_is_noticed_although_no_events_come() -> None:
    rig = Rig()
    async with rig.watched():
        for _ in range(10):
            await asyncio.sleep(0)
        assert not rig.outage.lasts
        rig.answers = False
        await rig.probe()
        assert rig.paused == 1


async def test_an_outage_is_probed_ever_less_often_and_ends_with_the_first_probe_that_passes() -> None:
    rig = Rig()
    rig.failures = [AWAY, CHANGED, CommitUnconfirmed(None, 7), AWAY, AWAY]
    async with rig.watched():
        rig.outage.begin()
        for _ in range(5):
            await rig.probe()
            assert (rig.paused, rig.resumed, rig.outage.lasts) == (1, 0, True)
        await rig.probe()
    assert rig.slept == [2.0, 4.0, 8.0, 16.0, 30.0, 30.0]
    assert (rig.resumed, rig.outage.lasts) == (1, False)


@pytest.mark.parametrize(("stored", "next_wait_s"), [(True, 2.0), (False, 4.0)])
async def test_the_next_outage_begins_with_a_short_wait_only_if_an_event_was_stored_between(
    stored: bool, next_wait_s: float
) -> None:
    rig = Rig()
    async with rig.watched():
        rig.outage.begin()
        await rig.probe()
        assert rig.resumed == 1
        if stored:
            rig.outage.stored()
        rig.outage.begin()
        await rig.probe()
    assert rig.slept == [2.0, next_wait_s]
    assert rig.resumed == 2


@pytest.mark.parametrize(
    "failures",
    [
        [CommitUnconfirmed(None, 1), CommitUnconfirmed(None, 2), CommitUnconfirmed(None, 3)],
        [CommitUnconfirmed(None, 1), OPEN, OPEN],
    ],
)
def test_unconfirmed_results_in_a_row_are_an_outage(failures: list[CommitUnconfirmed | NotCommitted]) -> None:
    outage = Outage()
    for number, failure in enumerate(failures):
        assert not outage.lasts
        outage.doubt(an_event(number), failure)
    assert outage.lasts
    assert outage.in_doubt == an_event(2)


def test_a_stored_event_between_them_says_that_the_database_commits() -> None:
    outage = Outage()
    for number in range(9):
        outage.doubt(an_event(1), CommitUnconfirmed(None, number))
        if number % 2:
            outage.stored()
    assert not outage.lasts


def test_events_that_shared_one_commit_are_one_result() -> None:
    outage = Outage()
    for number in range(64):
        outage.doubt(an_event(number), CommitUnconfirmed(None, 7))
    assert not outage.lasts


@pytest.mark.parametrize(
    ("probes", "least_s", "most_s"),
    [(0, 1.0, 2.0), (1, 2.0, 4.0), (2, 4.0, 8.0), (3, 8.0, 16.0), (4, 15.0, 30.0), (99, 15.0, 30.0)],
)
def test_the_wait_before_a_probe_doubles_to_thirty_seconds(probes: int, least_s: float, most_s: float) -> None:
    assert probe_delay(probes, jitter=0.0) == least_s
    assert probe_delay(probes, jitter=1.0) == most_s
