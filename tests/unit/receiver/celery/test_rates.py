"""Which tasks with a rate limit a worker runs, and when the others come back."""

import heapq
import random
from itertools import pairwise
from types import SimpleNamespace

import pytest

from receiver.celery.worker import gate as gate_module
from receiver.celery.worker.gate import CeleryGate


def gate_with(limit, *, disabled=False):
    conf = SimpleNamespace(worker_disable_rate_limits=disabled, result_backend=None)
    celery = SimpleNamespace(tasks={"a": SimpleNamespace(rate_limit=limit)}, conf=conf, backend_cls=None)
    celery.loader = SimpleNamespace(override_backends={})
    return CeleryGate(SimpleNamespace(celery=celery, concurrency=4))


async def delay_s(gate, attempt=1, task_id="t", **payload):
    task = SimpleNamespace(task_id=task_id, key="k", handler_version="v1", payload_version="celery", max_attempts=10)
    task.attempt_number, task.payload = attempt, {"headers": {"task": "a", "id": "1"}, **payload}
    outcome = await gate.admit(task)
    return 0 if outcome is None else outcome.retry_after_ms / 1000


class Orbit:
    """Gives tasks with the limit 10/m to workers, and brings them back a little late. No real time passes."""

    def __init__(self, monkeypatch, workers=1):
        self.now, self.waiting, self.starts, self.attempts = 0.0, [], {}, []
        self.gates, self._random = [gate_with("10/m") for _ in range(workers)], random.Random(7)
        monkeypatch.setattr(gate_module, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(gate_module, "asyncio", SimpleNamespace(sleep=self._wait_in_slot))

    async def _wait_in_slot(self, seconds):
        self._in_slot_s = seconds

    def send(self, name, count):
        for number in range(count):
            heapq.heappush(self.waiting, (self.now, f"{name} {number}", 1))

    def cancel(self, share=1.0):
        self.waiting = sorted(one for one in self.waiting if self._random.random() >= share)

    async def run(self, until=float("inf")):
        while self.waiting and self.waiting[0][0] <= until:
            due, task_id, attempt = heapq.heappop(self.waiting)
            self.now, self._in_slot_s = max(self.now, due), 0
            if delay := await delay_s(self._random.choice(self.gates), attempt, task_id):
                back = self.now + delay + self._random.uniform(0, 0.3)
                heapq.heappush(self.waiting, (back, task_id, attempt + 1))
            else:
                self.starts[task_id] = self.now + self._in_slot_s
                self.attempts.append(attempt)
        if self.waiting:
            self.now = until

    def keeps_the_limit(self):
        return all(later - earlier > 5.999 for earlier, later in pairwise(sorted(self.starts.values())))


async def test_a_long_line_keeps_the_limit_uses_it_fully_and_needs_few_attempts(monkeypatch):
    orbit = Orbit(monkeypatch)
    orbit.send("early", 1000)
    await orbit.run()
    assert (len(orbit.starts), orbit.keeps_the_limit(), max(orbit.attempts)) == (1000, True, 3)
    assert orbit.now < 1000 * 6


@pytest.mark.parametrize("cancelled_at", [3, 61, 65])
@pytest.mark.parametrize("pause_s", [0, 30])
async def test_cancelled_tasks_leave_no_line(monkeypatch, cancelled_at, pause_s):
    orbit = Orbit(monkeypatch)
    orbit.send("early", 200)
    await orbit.run(until=cancelled_at)
    orbit.cancel()
    orbit.now = sent_at = cancelled_at + pause_s
    orbit.send("new", 5)
    await orbit.run()
    waits = sorted(at - sent_at for name, at in orbit.starts.items() if name.startswith("new"))
    assert (waits[0] < 7.5, waits[-1] < 7.5 + 4 * 6.3, orbit.keeps_the_limit()) == (True, True, True)


async def test_gaps_in_a_line_and_busy_slots_use_up_no_attempts(monkeypatch):
    orbit = Orbit(monkeypatch)
    orbit.send("early", 1000)
    await orbit.run(until=60)
    orbit.cancel(share=0.2)
    for round_ in range(10):
        await orbit.run(until=orbit.now + 300)
        orbit.now += 60  # no slot is free
        orbit.send(f"round {round_}", 20)
    await orbit.run()
    assert (orbit.keeps_the_limit(), max(orbit.attempts) < 7) == (True, True)


async def test_the_line_of_tasks_that_another_worker_took_ends(monkeypatch):
    orbit = Orbit(monkeypatch)
    orbit.send("early", 200)
    await orbit.run(until=60)
    first, orbit.gates = orbit.gates, [gate_with("10/m")]
    await orbit.run(until=120)
    assert await delay_s(first[0], task_id="new") == 0


async def test_a_task_without_a_further_attempt_stays():
    gate = gate_with("20/s")
    assert [await delay_s(gate, 10) for _ in range(3)] == [0, 0, 0]


async def test_announcements_and_disabled_limits_do_not_wait():
    limited, disabled = gate_with("1/h"), gate_with("1/h", disabled=True)
    for _ in range(2):
        assert (await delay_s(limited, end={}), await delay_s(disabled)) == (0, 0)
