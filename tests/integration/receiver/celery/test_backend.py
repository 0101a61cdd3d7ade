"""Our result backend, with `run_tasks`. test_compared.py compares it with Redis."""

from asyncio import to_thread

import pytest
from celery import chain, chord, group
from celery.exceptions import ChordError

from receiver.testing import run_tasks, run_tasks_sync
from tests.support.receiver.celery_apps import flow_jobs as flows
from tests.support.receiver.celery_apps.flow_jobs import add, alarm, echo, gather, length_of, once, text

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql]


@pytest.fixture(autouse=True)
def sender(monkeypatch, shop):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    flows.calls.clear()
    monkeypatch.setattr(flows, "broken", set())


async def ended(shop, canvas):
    """Send a canvas, run all tasks, and return its result."""
    result = await to_thread(canvas.apply_async)
    while await run_tasks(flows.app, dsn=shop.dsn, raise_errors=False):
        pass
    return result


def members(*values):
    return [echo.s(value) for value in values]


CANVASES = {
    "task": (lambda: echo.s(1), 1),
    "chain": (lambda: chain(echo.s(1), add.s(2), once.s(), add.s(4)), 7),
    "retry": (lambda: chain(flows.stubborn.s(1), add.s(2)), 3),
    "group": (lambda: group(members(1, 2)), [1, 2]),
    "chord": (lambda: chord([echo.s(1), once.s(2), flows.unheard.s(3)], gather.s()), [1, 2, 3]),
    "chord from a generator": (lambda: chord((echo.s(one) for one in range(3)), gather.s()), [0, 1, 2]),
    "chord in a chain": (lambda: once.s(1) | group(add.s(1), add.s(2)) | gather.s() | length_of.s(), 2),
    "chord in a chord": (lambda: chord([echo.s(1), chord(members(2, 3), gather.s())], gather.s()), [1, [2, 3]]),
    "group after a member": (
        lambda: chord([echo.s(1), echo.s(2) | group(add.s(1), add.s(2))], gather.s()),
        [1, [3, 4]],
    ),
    "replacement": (lambda: flows.spread.s(3) | add.s(1), 4),
    "update_state": (flows.progress.s, {"done": 1}),
    "large value": (lambda: text.s(1_000_000) | length_of.s(), 1_000_000),
    "value that fills a report": (lambda: text.s(150_000) | once.s() | length_of.s(), 150_000),
}


@pytest.mark.oceanbase
@pytest.mark.parametrize("name", CANVASES)
async def test_a_canvas_comes_to_its_value(shop, name):
    make, value = CANVASES[name]
    result = await ended(shop, make())
    assert await to_thread(result.get, timeout=0) == value


async def test_an_end_that_is_larger_than_a_result_travels_in_parts(shop):
    result = await ended(shop, echo.s("x" * 50_000) | group(length_of.s() for _ in range(6)) | gather.s())
    assert await to_thread(result.get, timeout=0) == [50_000] * 6


@pytest.mark.oceanbase
async def test_a_chord_that_fails_between_two_polls_raises_the_exception_of_its_member(shop):
    flows.broken.add("echo 1")
    result = await to_thread(chord(members(1), gather.s()).delay)

    def between_polls(*_):
        run_tasks_sync(flows.app, dsn=shop.dsn, raise_errors=False)

    with pytest.raises(ValueError, match="echo 1"):
        await to_thread(result.get, timeout=30, interval=0, on_interval=between_polls)


@pytest.mark.oceanbase
async def test_a_chord_waits_for_an_added_member(shop):
    result = await ended(shop, chord([flows.recruit.s("recruit")], gather.s()))
    assert sorted(await to_thread(result.get, timeout=0)) == ["recruit", "recruiter"]


@pytest.mark.oceanbase
@pytest.mark.parametrize("member", [echo, once])
async def test_a_failed_member_fails_its_chord_once(shop, member):
    flows.broken.update({"echo 2", "once 2"})
    result = await ended(shop, chord([echo.s(1), member.s(2)], gather.s().on_error(alarm.s())))
    with pytest.raises(ChordError, match="ValueError"):
        await to_thread(result.get, timeout=0, follow_parents=False)
    assert (flows.calls.count("alarm"), flows.calls.count("gather")) == (1, 0)


async def test_a_value_beyond_the_limit_fails_its_task_and_sends_no_step(shop):
    result = await ended(shop, text.s(17 * 1024 * 1024) | echo.si("next"))
    assert "at most 16777216 are allowed" in str(await to_thread(lambda: result.parent.result))
    assert flows.calls == []


@pytest.mark.oceanbase
async def test_a_chord_whose_values_fit_into_no_message_fails_in_orbit_too(shop):
    result = await to_thread(chord([text.s(9 * 1024 * 1024) for _ in range(2)], gather.s()).apply_async)
    events = await run_tasks(flows.app, dsn=shop.dsn, raise_errors=False)
    assert (events[-1].state, events[-1].error_code) == ("FAILED", "CALLBACK_NOT_SENT")
    assert isinstance(await to_thread(lambda: result.result), ChordError)
