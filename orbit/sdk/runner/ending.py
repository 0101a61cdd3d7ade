"""Run a handler's function until all its work has ended. What is recorded on the attempt decides the outcome.

The function's return value or exception is not reliable. `gather(return_exceptions=True)` turns a stop into a value, a
pool of threads keeps it in a future, and a `TaskGroup` wraps it in a group. Threads and asyncio tasks can also outlive
the function.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from orbit.sdk.runner.current import RUNNING, CancelledOnRequest, GaveWay, RunningAttempt
from orbit.sdk.runner.handlers import WorkerInterrupted
from orbit.sdk.runner.leftovers import Leftovers
from orbit.sdk.usercode.exceptions import is_a, members
from orbit.sdk.usercode.functions import is_awaitable

_preparations: Final[list[Callable[[], None]]] = []


def before_tasks(prepare: Callable[[], None]) -> None:
    """Call this before each handler, and now if one is running. So a process that only sends tasks never calls it."""
    _preparations.append(prepare)
    if RUNNING:
        prepare()


def on_failure(attempt: RunningAttempt, listener: Callable[[BaseException], None]) -> None:
    """Set the one listener that gets the function's exception before it is reported. It may block, but not raise."""
    attempt.state[on_failure] = listener


def call_to_end(attempt: RunningAttempt | None, function: Callable[[], Any]) -> Any:
    """Call a function, wait for the attempt's transactions, and raise the stop that was recorded, if any.

    A function that returns an awaitable has not ended yet; `await_to_end` takes that.
    """
    if attempt is None:
        return function()
    for prepare in _preparations:
        prepare()
    try:
        value = function()
        if is_awaitable(value):
            return value
        attempt.transactions.wait()
    except BaseException as error:
        attempt.transactions.abort()
        if not attempt.ends_its_process:
            attempt.transactions.wait()
            if listener := attempt.state.pop(on_failure, None):
                listener(error)
        _raise_recorded_stop(attempt, error)
        raise
    _raise_recorded_stop(attempt, None)
    return value


async def await_to_end(attempt: RunningAttempt | None, awaitable: Awaitable[Any]) -> Any:
    """Like `call_to_end`. After a cancellation it still waits for what was running; a second one ends that wait."""
    if attempt is None:
        return await awaitable
    leftovers = Leftovers()
    try:
        value = await awaitable
        if is_awaitable(value):
            return value
        await attempt.transactions.await_all()
    except BaseException as error:
        attempt.transactions.abort()
        # Only after a failure, because the search takes time for each task on the loop, and this can be the worker's.
        await leftovers.end(waits_for_threads=not attempt.ends_its_process)
        if not attempt.ends_its_process:
            await attempt.transactions.await_all()
            if listener := attempt.state.pop(on_failure, None):
                await asyncio.to_thread(listener, error)
        _raise_recorded_stop(attempt, error)
        raise
    _raise_recorded_stop(attempt, None)
    return value


def _raise_recorded_stop(attempt: RunningAttempt, error: BaseException | None) -> None:
    """`error` is what has left the function. A stop is raised only once, so a caller can turn it into an outcome."""
    if attempt.is_decided:
        return
    stop = attempt.stop
    if attempt.context.cancelled.requested and (stop is GaveWay or (stop is None and _is_cut_off(attempt, error))):
        stop = CancelledOnRequest
    attempt.is_decided = stop is not None or error is not None
    if stop is None or type(error) is stop:
        return
    if error is None or not issubclass(stop, Exception):  # an ordinary error only replaces a success
        raise stop from error


def _is_cut_off(attempt: RunningAttempt, error: BaseException | None) -> bool:
    """Whether the runner has interrupted a handler that can stop anywhere."""
    if error is None or not attempt.can_stop_anywhere:
        return False
    return all(is_a(member, asyncio.CancelledError, WorkerInterrupted) for member in members(error))
