"""What the task that sends a chord's callback does in the place of a member, with our result backend."""

from asyncio import to_thread

import pytest
from celery import chord, current_task, signals
from celery.exceptions import ChordError

from receiver.testing import run_tasks
from tests.support.receiver.celery_apps import flow_jobs as flows
from tests.support.receiver.celery_apps.flow_jobs import alarm, echo, gather


@pytest.fixture(autouse=True)
def sender(monkeypatch, shop):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    flows.calls.clear()
    monkeypatch.setattr(flows, "broken", set())


async def ended(shop, canvas):
    result = await to_thread(canvas.apply_async)
    while await run_tasks(flows.app, dsn=shop.dsn, raise_errors=False):
        pass
    return result


async def test_a_callback_gets_a_header_that_a_signal_passes_from_task_to_task(shop):
    tenants = {}

    def pass_on(sender, headers, **_):
        tenants[sender] = headers["tenant"] = current_task.request.get("tenant") if current_task else "acme"

    signals.before_task_publish.connect(pass_on)
    try:
        await ended(shop, chord([echo.s(1)], gather.s()))
    finally:
        signals.before_task_publish.disconnect(pass_on)
    assert tenants[gather.name] == "acme"


async def test_a_failed_chord_fails_the_one_whose_member_it_is(shop):
    flows.broken.add("echo 2")
    inner = chord([echo.s(1), echo.s(2)], gather.s())
    result = await ended(shop, chord([inner, echo.s(3)], gather.s().on_error(alarm.s())))
    with pytest.raises(ChordError, match="ValueError"):
        await to_thread(result.get, timeout=0, follow_parents=False)
    assert (flows.calls.count("alarm"), flows.calls.count("gather")) == (1, 0)
