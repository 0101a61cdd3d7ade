"""Random trouble on both sides of a consumer: whatever happens, each event is finished once and acknowledged."""

from __future__ import annotations

import asyncio
import random
from collections import Counter

import pytest

from orbit.protocol.errors import ErrorCode
from orbit.protocol.limits import Limits
from orbit.sdk import Delivery, EventConsumer, Unavailable
from tests.support.sdk.consuming import Script, consuming, counted, whole
from tests.support.timeouts import time_out
from tests.support.wire.fake_orbit import Cut, Drop, FakeOrbit, Ignore, Misdeed, Refuse

DELIVERIES = 80
TROUBLES = 60
# The test ends the limit of a request itself, and knows it by a length that no other has.
LIMITS = Limits(control_s=13.0, heartbeat_s=0.1)
MISDEEDS: tuple[Misdeed, ...] = (Cut(), Drop(), Ignore(), Refuse(ErrorCode.UNAVAILABLE))
REQUESTS = ("event.ack", "event.ack", "event.release", "consumer.capacity", "consumer.hello")


async def end_requests() -> None:
    """Let every request that waits for its answer run out of time."""
    waiting = sum(one.lasts(LIMITS.control_s) for one in asyncio.get_running_loop().timers())
    await time_out(LIMITS.control_s, count=waiting)


class Trouble:
    """One thing after the other goes wrong, chosen by the seed; `happened` counts what did."""

    def __init__(self, orbit: FakeOrbit, seed: int) -> None:
        self.orbit = orbit
        self.dice = random.Random(seed)
        # The handler and the leases have their own dice, so that their timing does not change the plan.
        self.luck = random.Random(-seed)
        self.fates = [self.dice.random() for _ in range(DELIVERIES)]
        self.over = False
        self.finished: Counter[str] = Counter()
        self.happened: Counter[str] = Counter()

    async def handle(self, delivery: Delivery) -> None:
        """Fail, be unavailable, take long or finish."""
        luck = self.fates.pop() if self.fates else 1.0
        for _ in range(self.luck.randrange(4)):
            await asyncio.sleep(0)
        if luck < 0.15:
            self.happened["failed"] += 1
            raise ValueError
        if luck < 0.2:
            self.happened["unavailable"] += 1
            raise Unavailable
        self.finished[delivery.delivery_id] += 1

    async def cause(self, consumer: EventConsumer) -> None:
        """Cause all of it, a little at a time, then put everything right."""
        self.emit()
        await counted(consumer, lambda counts: counts.received > 0)
        self.cut()
        for _ in range(TROUBLES):
            match self.dice.randrange(7):
                case 0 | 1:
                    misdeed = self.dice.choice(MISDEEDS)
                    self.happened[type(misdeed).__name__] += 1
                    self.orbit.misbehave(self.dice.choice(REQUESTS), misdeed)
                case 2:
                    self.lapse()
                case 3:
                    consumer.pause()
                    self.happened["paused"] += 1
                case 4:
                    consumer.resume()
                case 5:
                    await end_requests()
                case _:
                    self.cut()
            self.emit()
            await asyncio.sleep(self.dice.random() * 0.02)
        self.over = True
        self.orbit.misdeeds.clear()
        await end_requests()
        while len(self.orbit.deliveries) < DELIVERIES:
            self.emit()

    def cut(self) -> None:
        if self.orbit.connection.open:
            self.happened["cut"] += 1
            self.orbit.connection.socket.transport.abort()

    def emit(self) -> None:
        if len(self.orbit.deliveries) < DELIVERIES:
            self.orbit.emit()

    def lapse(self) -> None:
        """Let the leases of some deliveries end, as time would."""
        for delivery in self.orbit.deliveries.values():
            if delivery.state == "LEASED" and (self.over or self.luck.random() < 0.3):
                self.happened["lapsed"] += 1
                self.orbit.lapse(delivery)


@pytest.mark.parametrize("seed", range(1, 5))
async def test_whatever_happens_every_event_is_finished_once_and_acknowledged(seed: int) -> None:
    async with FakeOrbit(limits=LIMITS) as orbit:
        trouble = Trouble(orbit, seed)
        script = Script(trouble.handle)
        async with consuming(orbit.client(), orbit.subscription_id, script, concurrency=3, prefetch=5) as consumer:
            await trouble.cause(consumer)
            async with asyncio.timeout(30):
                while any(one.state != "ACKED" for one in orbit.deliveries.values()) or consumer.counts.pending:
                    consumer.resume()
                    counts = consumer.counts
                    if not counts.waiting + counts.running + counts.pending:
                        trouble.lapse()
                    await asyncio.sleep(0.02)
            assert whole(consumer.counts)
        assert len(orbit.deliveries) == DELIVERIES
        assert {one.receipts for one in orbit.deliveries.values()} == {1}
        assert trouble.finished == Counter(dict.fromkeys(orbit.deliveries, 1))
        counts = consumer.counts
        assert (counts.waiting, counts.running, counts.pending) == (0, 0, 0)
        assert counts.failed == trouble.happened["failed"] + trouble.happened["unavailable"]
        assert len(trouble.happened) >= 7, trouble.happened
        assert counts.reconnects > 0
