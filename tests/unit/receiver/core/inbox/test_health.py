"""The states of the database: what begins an outage, when probes come, and what ends it."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit.mysql.errors import CommitUnconfirmed
from receiver.core.inbox.health import IDLE_S, IN_DOUBT_MAX, Health, probe_delay
from tests.support.processes.waiting import until
from tests.support.receiver.stores.scripted_store import LOCKED, REFUSED
from tests.support.timeouts import time_out
from tests.support.wire.events import an_event, an_id


class Rig:
    """Stands for probe and consumer. `calls` has what was asked of both, and the waits between, which take no time."""

    def __init__(self):
        self.health = Health(jitter=lambda: 1.0)
        self.calls = []
        self.failing_probes = 0

    async def sleep(self, delay_s):
        self.calls.append(delay_s)

    async def ping(self):
        raise REFUSED

    async def passes(self, in_doubt, probes):
        self.failing_probes -= 1
        return self.failing_probes < 0

    async def watch(self):
        while True:
            await self.health.until_outage(self.ping)
            self.calls.append("pause")
            await self.health.until_available(self.passes)
            self.calls.append("resume")

    async def outage(self):
        self.health.record_failed(REFUSED)
        await until(lambda: not self.health.outage)


@asynccontextmanager
async def watched(monkeypatch):
    rig = Rig()
    monkeypatch.setattr("receiver.core.inbox.health.lease_clock.sleep", rig.sleep)
    task = asyncio.create_task(rig.watch())
    yield rig
    task.cancel()
    await asyncio.wait({task})
    assert task.cancelled()


async def test_an_outage_is_noticed_although_no_events_come(monkeypatch):
    async with watched(monkeypatch) as rig:
        await time_out(IDLE_S)
        await until(lambda: rig.calls == ["pause", 2, "resume"])


async def test_an_outage_is_probed_ever_less_often_and_ends_with_the_first_probe_that_passes(monkeypatch):
    async with watched(monkeypatch) as rig:
        rig.failing_probes = 5
        await rig.outage()
    assert rig.calls == ["pause", 2, 4, 8, 16, 30, 30, "resume"]
    assert probe_delay(99, jitter=0) == 15


@pytest.mark.parametrize(("stored", "next_wait_s"), [(True, 2), (False, 4)])
async def test_the_next_outage_begins_with_a_short_wait_only_after_a_stored_event(monkeypatch, stored, next_wait_s):
    async with watched(monkeypatch) as rig:
        await rig.outage()
        if stored:
            rig.health.record_stored([an_id(1)])
        await rig.outage()
    assert rig.calls == ["pause", 2, "resume", "pause", next_wait_s, "resume"]


def test_three_unconfirmed_results_in_a_row_are_an_outage_and_those_of_one_group_count_once():
    health = Health()
    for failure in (CommitUnconfirmed(None, 1), None, CommitUnconfirmed(None, 2), LOCKED):
        for number in range(5):
            health.record_stored([]) if failure is None else health.record_unconfirmed(an_event(number), failure)
        assert not health.outage
    health.record_unconfirmed(an_event(0), CommitUnconfirmed(None, 3))
    assert health.outage


def test_an_event_is_in_doubt_until_its_outcome_is_known_and_their_number_is_limited():
    health, failure = Health(), CommitUnconfirmed(None, 1)
    for number in range(IN_DOUBT_MAX + 1):
        health.record_unconfirmed(an_event(number), failure)
    assert (len(health.in_doubt), health.oldest_doubt_s > 0) == (IN_DOUBT_MAX, True)
    health.record_stored([an_id(0)])
    health.record_settled(map(an_id, range(1, IN_DOUBT_MAX)))
    assert (health.in_doubt, health.oldest_doubt_s) == ({}, 0)
