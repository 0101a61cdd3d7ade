"""An attempt ends when nothing that it was waiting for still runs, and its record decides how."""

import asyncio
import threading
from contextlib import suppress

import pytest

from orbit.sdk.runner.current import CancelledOnRequest, GaveWay, RunningAttempt, Stopped
from orbit.sdk.runner.ending import await_to_end, call_to_end
from orbit.sdk.runner.handlers import StopReason, TaskContext
from orbit.sdk.runner.transactions import AttemptEnded
from receiver.celery.tracer import loops


@pytest.fixture
def attempt():
    context = TaskContext(task_id="t", attempt_id="a", attempt_number=1, max_attempts=1, deadline=0)
    return RunningAttempt(None, None, context, "q")


@pytest.fixture(params=["on the worker's loop", "as a task of Celery"])
def run(request, attempt):
    """Run a task's coroutine to its end, on a loop that outlives it."""
    if request.param == "as a task of Celery":
        return lambda coroutine: asyncio.to_thread(call_to_end, attempt, lambda: loops.run_coroutine(coroutine))
    return lambda coroutine: asyncio.create_task(await_to_end(attempt, coroutine))


async def fail():
    await asyncio.sleep(0)
    raise KeyError


async def until_cancelled(ended):
    try:
        await asyncio.Future()
    finally:
        await asyncio.sleep(0.01)  # a rollback takes a round trip
        ended.append(True)


async def test_the_other_members_of_a_failed_gather_end_with_the_task(run):
    ended = []

    async def nested():
        await asyncio.gather(until_cancelled(ended), fail())

    async def task():
        await asyncio.gather(until_cancelled(ended), asyncio.gather(until_cancelled(ended)), nested())

    with pytest.raises(KeyError):
        await run(task())
    assert len(ended) == 3


async def test_the_background_work_of_a_client_outlives_the_task_that_has_started_it(run):
    background, stop = [], threading.Event()

    async def task():
        loop = asyncio.get_running_loop()
        reader = asyncio.create_task(asyncio.sleep(60))
        pair = asyncio.gather(asyncio.sleep(60), asyncio.sleep(60))
        background.extend([reader, pair, loop.run_in_executor(None, stop.wait)])
        await asyncio.wait([reader, asyncio.create_task(asyncio.sleep(0))], return_when=asyncio.FIRST_COMPLETED)
        await asyncio.gather(asyncio.shield(reader), fail())

    try:
        with pytest.raises(KeyError):
            await run(task())
        assert [future.done() for future in background] == [False] * 3
    finally:
        stop.set()
        for future in background:
            future.get_loop().call_soon_threadsafe(future.cancel)


@pytest.mark.parametrize("ends_by", ["a cancellation", "a failed gather"])
async def test_a_task_ends_after_the_thread_that_it_was_waiting_for(run, ends_by):
    began, left, release, ended = threading.Event(), threading.Event(), threading.Event(), []

    def blocking():
        began.set()
        release.wait(30)
        ended.append(True)

    async def end(task):
        await asyncio.to_thread(began.wait, 30)
        if ends_by == "a failed gather":
            raise KeyError
        task.cancel()

    async def task():
        try:
            await asyncio.gather(asyncio.to_thread(blocking), end(asyncio.current_task()))
        finally:
            left.set()

    running = asyncio.ensure_future(run(task()))
    await asyncio.to_thread(left.wait, 30)
    await asyncio.wait([running], timeout=0.1)
    assert not running.done()
    release.set()
    with pytest.raises((KeyError, asyncio.CancelledError)):
        await running
    assert ended


async def test_a_task_does_not_wait_for_a_thread_that_it_has_given_up(run):
    release = threading.Event()

    async def task():
        async with asyncio.timeout(0.05):
            await asyncio.to_thread(release.wait)

    try:
        with pytest.raises(TimeoutError):
            await run(task())
    finally:
        release.set()


async def test_an_open_transaction_is_cancelled_after_a_failure_and_awaited_after_a_success(run, attempt):
    ended, tasks = [], []

    async def step(work):
        with attempt.transactions.one_open(is_async=True):
            await work

    async def task(work, *, fails):
        tasks.append(asyncio.create_task(step(work)))
        await (fail() if fails else asyncio.sleep(0))

    await run(task(asyncio.sleep(0.05), fails=False))
    assert not attempt.transactions.has_open
    attempt.transactions.reopen()
    with pytest.raises(KeyError):
        await run(task(until_cancelled(ended), fails=True))
    assert ended
    with pytest.raises(AttemptEnded), attempt.transactions.one_open(is_async=False):
        pass


def test_a_transaction_that_is_paused_on_the_tasks_own_loop_is_rolled_back(attempt):
    loop, ended = asyncio.new_event_loop(), []

    async def step():
        with attempt.transactions.one_open(is_async=True):
            await until_cancelled(ended)

    async def task():
        await asyncio.gather(step(), fail())

    with pytest.raises(KeyError):
        call_to_end(attempt, lambda: loop.run_until_complete(task()))
    loop.close()
    assert ended


@pytest.mark.parametrize("error", [None, KeyError(), BaseExceptionGroup("", [GaveWay(), KeyError()])])
@pytest.mark.parametrize(
    ("stops", "decisive"),
    [
        ([GaveWay], GaveWay),
        ([GaveWay, CancelledOnRequest], CancelledOnRequest),
        ([CancelledOnRequest, Stopped], Stopped),
    ],
)
def test_a_recorded_stop_replaces_what_leaves_the_function(attempt, error, stops, decisive):
    def task():
        for stop in stops:
            with suppress(Stopped):
                raise attempt.record_stop(stop)
        if error is not None:
            raise error

    with pytest.raises(Stopped) as raised:
        call_to_end(attempt, task)
    assert raised.type is decisive


def test_a_task_that_was_cancelled_after_it_gave_way_is_not_sent_again(attempt):
    def task():
        attempt.record_stop(GaveWay)
        attempt.context.cancelled.set(StopReason.CANCEL_REQUESTED)

    with pytest.raises(CancelledOnRequest):
        call_to_end(attempt, task)
