"""How many payloads a worker hands back before it waits for their bodies."""

import asyncio
from itertools import count, islice, takewhile
from types import SimpleNamespace

import pytest

from orbit.protocol import marker
from orbit.protocol.json import strict
from receiver.app.exactly_once import hand_back
from receiver.exactly_once.back_pressure import BackPressure


class Rig:
    def __init__(self):
        self.now, self._numbers = 0.0, count()
        self.pressure = BackPressure(4, lambda: self.now)

    def task(self, name="credit", versions="v1 v1"):
        """Return what serves as both a task and its event."""
        task_id = f"{next(self._numbers):032x}"
        result = strict.canonical(hand_back(task_id, versions, 1)).decode()
        return SimpleNamespace(task_id=task_id, handler=name, labels={}, result=result)

    def fill(self, name="credit"):
        return list(islice(takewhile(self.pressure.try_send, (self.task(name) for _ in count())), 200))

    def learn(self, took_s, calls=60):
        for _ in range(calls):
            self.pressure.arrived(event := self.task())
            self.pressure.called(event, took_s)
            self.pressure.left(event)


@pytest.fixture
def rig():
    return Rig()


@pytest.mark.parametrize(("took_s", "calls", "sent"), [(4, 60, 8), (0.1, 60, 20), (0.001, 60, 200), (0.001, 1, 10)])
def test_a_worker_sends_two_rounds_of_work(rig, took_s, calls, sent):
    rig.learn(took_s, calls)
    assert len(rig.fill()) == sent


def test_short_bodies_say_nothing_about_another_task(rig):
    rig.learn(0.001)
    assert len(rig.fill("report")) == 8


def test_bodies_that_never_arrive_count_for_two_rounds(rig):
    rig.learn(2)
    rig.fill()
    rig.now = 3.9
    assert not rig.fill()
    rig.now = 4.1
    assert len(rig.fill()) == 8


@pytest.mark.parametrize(("versions", "sent"), [("v1 v1", 1), (marker.END_TAG, 200)])
def test_overdue_bodies_of_any_worker_slow_this_one_down_but_never_stop_it(rig, versions, sent):
    rig.learn(0.001)
    for _ in range(8):
        rig.pressure.arrived(rig.task(versions=versions))
    for _ in range(2):
        rig.now += 1
        assert len(rig.fill()) == sent


async def test_room_goes_to_the_first_task_that_still_waits(rig):
    sent = rig.fill()
    cancelled, first, second = (asyncio.create_task(rig.pressure.wait_to_send(rig.task())) for _ in range(3))
    await asyncio.sleep(0)
    cancelled.cancel()
    rig.pressure.left(sent.pop())
    assert not rig.fill()
    await first
    assert not second.done()
    for event in sent:
        rig.pressure.left(event)
    await second
    assert len(rig.fill()) == 6
