"""Run the coroutine of an async Celery task from Celery's tracer, which blocks.

A process uses the same event loop for all tasks, because async clients are bound to the loop on which they were made. A
child process of the worker runs that loop in its main thread, where the signals for time limits work. In any other
process, all threads share a loop that has a thread of its own. That is never the worker's own loop, so a task that
blocks cannot stall the messages by which the worker keeps its leases on the running tasks.
"""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from functools import cache, partial
from typing import Any, Final

from orbit.sdk.runner.current import ATTEMPT
from orbit.sdk.runner.leftovers import Leftovers
from orbit.sdk.runner.processes.limits import OwnLimits
from orbit.sdk.runner.processes.loops import child_loop
from orbit.sdk.runner.processes.server import ALARM

_loop_start_lock: Final = threading.Lock()
_BLOCKS_SHARED_LOOP: Final = ContextVar("receiver_celery_blocks_loop", default=False)
"""True within a call for which the shared loop is blocked, so that nested calls do not wait for that loop."""


def run_coroutine(coroutine: Coroutine[Any, Any, object]) -> object:
    """Return the coroutine's value or raise its exception. It shares the caller's context variables."""
    call, running_loop = _CoroutineCall(coroutine), asyncio._get_running_loop()  # noqa: SLF001
    # `OwnLimits.current` is only set in a child process of the worker.
    if running_loop is None and OwnLimits.current is not None and threading.current_thread() is threading.main_thread():
        _run_in_child(call)
        return call.result()
    with _loop_start_lock:
        loop = _shared_loop(os.getpid())
    if running_loop is loop or _BLOCKS_SHARED_LOOP.get():
        # An async task has called another one in place, as with `task.apply()`, and blocks the shared loop while it
        # waits. The inner coroutine could never run there, so it gets a temporary loop in another thread.
        token = _BLOCKS_SHARED_LOOP.set(True)
        try:
            with ThreadPoolExecutor(1) as thread:
                thread.submit(copy_context().run, asyncio.run, call.run()).result()
            return call.result()
        finally:
            _BLOCKS_SHARED_LOOP.reset(token)
    future = asyncio.run_coroutine_threadsafe(call.run(), loop)
    try:
        future.result()
    finally:
        future.cancel()  # in case the wait was interrupted; a finished future ignores it
    return call.result()


class _CoroutineCall:
    """Runs a coroutine, and keeps its value or exception for the waiting caller.

    No exception reaches the event loop, because a SystemExit would stop that for all tasks.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, object]) -> None:
        self._coroutine = coroutine
        self._value: object = None
        self._context = copy_context()
        self.error: BaseException | None = None
        self.has_outcome = False
        """Whether the coroutine has returned or raised. `run` may still be ending its leftovers."""

    async def run(self) -> None:
        """Await the coroutine, and then end what it was still waiting for. A cancellation becomes its exception."""
        # The loop outlives this task. Leftovers are what the coroutine can leave running on it: the other members of a
        # `gather` that has failed, and calls in threads whose wait was cut short.
        leftovers = Leftovers()
        try:
            self._value = await self._coroutine
        except BaseException as error:  # noqa: BLE001 - `result` raises it
            self.error = error
        self._context, self.has_outcome = copy_context(), True
        attempt = ATTEMPT.get()
        # `ends_its_process` means that the worker has interrupted this child, which is about to exit. Its threads end
        # with it, so there is no need to wait for them.
        await leftovers.end(waits_for_threads=attempt is None or not attempt.ends_its_process)

    def result(self) -> object:
        for variable, value in self._context.items():
            variable.set(value)  # so that the task's hooks see them, as they do after a plain task
        if self.error is not None:
            raise self.error
        return self._value


@cache
def _shared_loop(_pid: int) -> asyncio.AbstractEventLoop:
    """This is cached by process id, because a fork lacks the loop's thread."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="receiver-celery-loop", daemon=True).start()
    return loop


def _run_in_child(call: _CoroutineCall) -> None:
    """Run a coroutine in a child's main thread. Return only when it has ended, so it cannot resume in the next task.

    Time limits are signals whose handlers raise an exception. If the coroutine waits at an `await`, it is cancelled,
    and that exception later replaces its CancelledError.

    Cancelling is safer than throwing the exception in at the `await`. A database driver that waits for an answer there
    discards its connection after a cancellation. After another exception, it would keep it, with that answer unread.
    """
    loop = child_loop()
    task: asyncio.Task[None] | None = None
    interruptions: list[BaseException] = []

    def cancel_task() -> None:
        assert task is not None
        task.cancel()

    def cancel_unless_finished() -> None:
        if not call.has_outcome:
            cancel_task()

    def on_signal(handler: Callable[..., object], *arguments: object) -> None:
        try:
            handler(*arguments)
        except BaseException as error:
            if call.has_outcome:
                return  # the coroutine has finished in time; only a hard limit may interrupt the clean-up
            if task is not None and asyncio.current_task(loop) is task:
                raise  # the coroutine itself is running; it may be blocking, and never reach an `await`
            # The loop is idle, or runs other code, which would swallow the exception.
            interruptions.append(error)
            loop.call_soon_threadsafe(cancel_unless_finished)

    with _wrapping_soft_limit_handler(on_signal):
        task = loop.create_task(call.run())
        while not task.done():
            try:
                loop.run_until_complete(task)
            except asyncio.CancelledError as error:
                # `call.run` catches a cancellation, unless that comes before its first step or after its last.
                call.error = error
            except BaseException as error:  # noqa: BLE001 - raised by another signal's handler, as for a hard limit
                interruptions.append(error)
                call.error = call.error or asyncio.CancelledError()
                cancel_task()
    if interruptions:
        last_interruption = interruptions[-1]
        if isinstance(call.error, asyncio.CancelledError):
            call.error = last_interruption.with_traceback(call.error.__traceback__)
        elif not isinstance(last_interruption, Exception):
            # The coroutine has caught its cancellation. It may do so for a soft limit, which is an Exception, but not
            # for a hard limit or the worker's interrupt.
            call.error = (
                last_interruption if call.error is None else last_interruption.with_traceback(call.error.__traceback__)
            )


@contextmanager
def _wrapping_soft_limit_handler(wrapper: Callable[..., None]) -> Iterator[None]:
    """Within this context, the soft time limit's signal calls `wrapper` with the original handler and its arguments.

    A hard limit needs no such care, because the child is killed if its exception gets lost.
    """
    if not callable(handler := signal.getsignal(ALARM)):
        yield
        return
    try:
        signal.signal(ALARM, partial(wrapper, handler))
        yield
    finally:
        signal.signal(ALARM, handler)
