"""The thread of one call: which jobs share it, and when it ends."""
# ruff: noqa: F811 - the imported fixture is an argument

import asyncio
import threading

import pytest

from receiver.core.handler.threads import HandlerThread
from tests.support.processes.waiting import DEADLINE_S, until
from tests.support.receiver.fixtures.django_connections import connections  # noqa: F401 - a fixture


@pytest.fixture
def thread():
    yield (thread := HandlerThread())
    thread.close()


@pytest.fixture
def go():
    yield (go := threading.Event())
    go.set()


async def answer(awaitable):
    return await asyncio.wait_for(awaitable, DEADLINE_S)


async def submitted(thread, function):
    return await answer(asyncio.wrap_future(thread.submit(function)))


async def test_submitted_jobs_share_a_thread_until_it_is_closed(thread):
    first = await submitted(thread, threading.current_thread)
    assert await submitted(thread, threading.current_thread) is first
    thread.close()
    await until(lambda: not first.is_alive())


async def test_a_submitted_job_passes_its_exception_on(thread):
    with pytest.raises(ZeroDivisionError):
        await submitted(thread, lambda: 1 / 0)


async def test_a_cancelled_job_does_not_run(thread, go):
    ran = []
    thread.submit(go.wait)
    assert thread.submit(ran.append, "cancelled").cancel()
    go.set()
    await submitted(thread, lambda: ran.append("next"))
    assert ran == ["next"]


async def test_a_function_can_wait_for_a_job_that_it_submits(thread):
    spare = await answer(thread.run(lambda: thread.submit(threading.current_thread).result(DEADLINE_S)))
    thread.close()
    await until(lambda: not spare.is_alive())


async def test_a_spare_thread_that_starts_after_the_close_ends_too(thread):
    thread.close()
    spare = await answer(thread.run(lambda: thread.submit(threading.current_thread).result(DEADLINE_S)))
    await until(lambda: not spare.is_alive())


async def test_a_function_does_not_wait_behind_one_that_hangs(thread, go):
    thread.submit(go.wait)
    assert await answer(thread.run(lambda: "done")) == "done"


async def test_a_thread_that_cannot_start_fails_its_function(thread, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(RuntimeError, match="can't start"):
        await answer(thread.run(int))


async def test_djangos_connection_is_closed_when_the_thread_ends(thread, connections):
    await thread.run(connections.open)
    await until(lambda: not connections.still_open)
