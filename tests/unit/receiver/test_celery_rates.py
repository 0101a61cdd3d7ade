"""Which tasks with a rate limit a worker runs, and when the others come back."""

from types import SimpleNamespace

import pytest

from receiver.celery.gate import CeleryGate


def gate_with(limit, *, disabled=False):
    conf = SimpleNamespace(worker_disable_rate_limits=disabled)
    celery = SimpleNamespace(tasks={"a": SimpleNamespace(rate_limit=limit)}, conf=conf)
    return CeleryGate(SimpleNamespace(celery=celery, concurrency=4))


async def delay_s(gate, attempt=1, **payload):
    task = SimpleNamespace(key="k", handler_version="v1", payload_version="celery", max_attempts=10)
    task.attempt_number, task.payload = attempt, {"headers": {"task": "a", "id": "1"}, **payload}
    outcome = await gate.admit(task)
    return 0 if outcome is None else outcome.retry_after_ms / 1000


async def test_each_early_task_gets_a_turn_of_its_own_also_one_that_comes_back_too_soon():
    gate = gate_with("1/h")
    assert [await delay_s(gate, attempt) for attempt in (1, 1, 1, 2)] == pytest.approx([0, 3600, 7200, 10800], abs=60)


async def test_a_task_without_a_further_attempt_stays():
    gate = gate_with("20/s")
    assert [await delay_s(gate, 10) for _ in range(3)] == [0, 0, 0]


async def test_announcements_and_disabled_limits_do_not_wait():
    limited, disabled = gate_with("1/h"), gate_with("1/h", disabled=True)
    for _ in range(2):
        assert (await delay_s(limited, end={}), await delay_s(disabled)) == (0, 0)
