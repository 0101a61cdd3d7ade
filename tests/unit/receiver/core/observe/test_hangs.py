"""What counts as a hang."""

import asyncio
import time
from contextlib import ExitStack, asynccontextmanager

import pytest

from orbit.runtime.process.loop import cancelled_at_exit
from orbit.runtime.progress import MAX_TICKS, TICK_S, idle, watched
from receiver.core.handler.running.unreturned import UNRETURNED_CALLS
from receiver.core.observe.hangs import HangWatch
from tests.support.timeouts import time_out, turns


async def ticks(count=MAX_TICKS + 1):
    for _ in range(count):
        await time_out(TICK_S)
        await turns()


@asynccontextmanager
async def watching(*services, draining=None):
    async with (
        HangWatch(draining or asyncio.Event()).watching() as watch,
        cancelled_at_exit(*(asyncio.create_task(watched("service")(service)()) for service in services)),
    ):
        yield watch


def hang_calls(threads, task_ids, attempt=1):
    calls = UNRETURNED_CALLS.get()
    for task_id in task_ids:
        calls.note_call(task_id, attempt)
        threads.enter_context(calls.in_thread(task_id))


@pytest.fixture
def threads():
    with ExitStack() as stack:
        yield stack


async def test_a_long_round_of_short_waits_is_no_hang():
    async def service():
        while True:
            await answers.get()

    answers = asyncio.Queue()
    async with watching(service) as watch:
        for _ in range(3):
            await ticks(MAX_TICKS // 2)
            assert not watch.restart_reason()
            answers.put_nowait(None)
        await ticks()
        assert watch.restart_reason()


async def test_only_the_idle_wait_may_be_long():
    async def service():
        with idle():
            await work.wait()
        await asyncio.Event().wait()

    work = asyncio.Event()
    async with watching(service) as watch:
        await ticks()
        assert not watch.restart_reason()
        work.set()
        await ticks()
        assert watch.restart_reason()


async def test_a_frozen_hour_does_not_count(monkeypatch):
    async with watching(asyncio.Event().wait) as watch:
        await ticks(2)
        monkeypatch.setattr(time, "monotonic", lambda real=time.monotonic: real() + 3600)
        await turns()
        await ticks(2)
        assert not watch.restart_reason()


async def test_a_drain_is_not_cut_short():
    async with watching(asyncio.Event().wait, draining=(draining := asyncio.Event())) as watch:
        await ticks()
        assert watch.restart_reason()
        draining.set()
        assert not watch.restart_reason()


@pytest.mark.parametrize(
    ("task_ids", "attempt", "is_hang"), [("abc", 1, True), ("aaa", 1, False), ("abc", 2, False), ("abc", 0, False)]
)
async def test_only_several_new_results_show_a_hung_handler(threads, task_ids, attempt, is_hang):
    async with watching() as watch:
        hang_calls(threads, task_ids, attempt)
        await ticks()
        assert bool(watch.restart_reason()) == is_hang


async def test_results_that_hang_among_good_ones_are_no_reason(threads):
    async with watching() as watch:
        hang_calls(threads, "abc")
        with UNRETURNED_CALLS.get().in_thread("good"):
            pass
        hang_calls(threads, "abc")  # after their batch has failed, each is tried alone
        await ticks()
        assert not watch.restart_reason()


async def test_a_handler_may_wait_during_an_outage(threads):
    async with watching() as watch:
        watch.is_outage = lambda: True
        hang_calls(threads, "abc")
        await ticks()
        assert not watch.restart_reason()
