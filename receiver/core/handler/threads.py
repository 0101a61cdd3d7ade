"""The thread in which the blocking code of one call of the user's handler runs.

Each call has its own thread instead of one from a pool, so that no thread-local value reaches another event.

Plugins of Django and SQLAlchemy keep what they know about a transaction in thread-local values. So with `keep_alive`, a
thread lasts until the transaction's outcome is known. It then runs all blocking work of its call: the function,
Django's async methods, and the callbacks after the COMMIT.
"""

from __future__ import annotations

import asyncio
import queue
import sys
import threading
import traceback
from collections import deque
from concurrent.futures import Executor, Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit.runtime.frames import current_frames
from receiver.core.handler.sql.guard import NotAllowed

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

THREAD_NAME: Final = "receiver-handler"

MAX_THREADS: Final = 512
"""How many threads may run functions at once. Python cannot kill a thread, so the threads of hung calls add up."""

_thread_slots: Final = threading.BoundedSemaphore(MAX_THREADS)


class HandlerThread(Executor):
    """Runs jobs in order. The thread starts with a job, and ends with the last one unless `keep_alive` is set.

    If a new job could deadlock behind a running one, as when a plain function calls async code with `asyncio.run`, it
    goes to a second, *spare* HandlerThread.
    """

    def __init__(self) -> None:
        self.keep_alive = False
        # `_in_function` is true while a job from `run` is unfinished, whereas `is_busy` counts every job.
        self._closed = self._in_function = False
        # The running job stays at the front until it has ended.
        self._jobs: deque[tuple[Callable[[], object], Callable[[Any, BaseException | None], object]]] = deque()
        self._lock = threading.Lock()
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()  # much cheaper than a Condition
        self._thread: threading.Thread | None = None
        self._spare: HandlerThread | None = None

    @property
    def is_busy(self) -> bool:
        return bool(self._jobs)

    async def run(self, function: Callable[[], T], *, may_exceed_limit: bool = False) -> T:
        """Call a function in the thread, in a copy of the caller's context.

        If the caller is cancelled, as by a timeout, the function keeps running. Raises NotAllowed at `MAX_THREADS`,
        unless `may_exceed_limit`, and RuntimeError if the system allows no more threads.
        """
        if self.is_busy:
            return await self._spare_thread().run(function, may_exceed_limit=may_exceed_limit)
        loop = asyncio.get_running_loop()
        outcome_future: asyncio.Future[tuple[T, BaseException | None]] = loop.create_future()

        def set_outcome(outcome: Any) -> None:
            if not outcome_future.cancelled():
                outcome_future.set_result(outcome)

        def on_done(*outcome: Any) -> None:
            self._in_function = False
            if has_slot:
                _thread_slots.release()
            with suppress(RuntimeError):  # the event loop is closed
                loop.call_soon_threadsafe(set_outcome, outcome)

        has_slot = _thread_slots.acquire(blocking=False)
        if not (has_slot or may_exceed_limit):
            raise NotAllowed(
                f"{MAX_THREADS} earlier calls have never returned: give them a timeout, and restart the receiver"
            )
        self._in_function = True
        self.add(partial(copy_context().run, function), on_done)
        try:
            value, error = await outcome_future
        except asyncio.CancelledError as cancelled:
            raise cancelled.with_traceback(_traceback_of(self._thread)) from None
        if error is not None:
            raise error
        return value

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Queue a job for asgiref's `sync_to_async`, which uses this object as its executor."""
        # The function that `run` has started may itself wait for this job, so queueing the job behind it could
        # deadlock.
        if self._in_function:
            return self._spare_thread().submit(fn, *args, **kwargs)
        future: Future[T] = Future()

        def job() -> T | None:
            return fn(*args, **kwargs) if future.set_running_or_notify_cancel() else None

        def on_done(value: Any, error: BaseException | None) -> None:
            if not future.cancelled():
                if error is None:
                    future.set_result(value)
                else:
                    future.set_exception(error)

        # Later jobs of this call must find the thread-local values that this job leaves.
        self.keep_alive = True
        self.add(job, on_done)
        return future

    def add(self, job: Callable[[], object], on_done: Callable[..., object] = lambda *_: None) -> None:
        """Queue a job, and pass its value and its exception to `on_done` afterwards. Any thread can call this."""
        with self._lock:
            self._jobs.append((job, on_done))
            if self._thread is not None:
                self._wakeups.put(None)
                return
            thread = self._thread = threading.Thread(target=self._work, name=THREAD_NAME, daemon=True)
        try:
            thread.start()  # outside of the lock, for which the new thread would first have to wait
        except RuntimeError as error:  # the system allows no more threads
            with self._lock:
                jobs, self._jobs, self._thread = self._jobs, deque(), None
            for _, on_job_done in jobs:
                on_job_done(None, error)

    def close(self) -> None:
        """Let the thread end with its last job."""
        self._closed = True
        self._wakeups.put(None)
        if self._spare is not None:
            self._spare.close()

    def _spare_thread(self) -> HandlerThread:
        if self._spare is None:
            self._spare = HandlerThread()
            if self._closed:
                self._spare.close()
        return self._spare

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._jobs and (self._closed or not self.keep_alive):
                    self._thread = None
                    break
            if self._jobs:
                self._run_next()
            else:
                self._wakeups.get()
        _close_django_connections()

    def _run_next(self) -> None:
        job, on_done = self._jobs[0]
        outcome: tuple[object, BaseException | None]
        try:
            outcome = job(), None
        except BaseException as error:  # noqa: BLE001 - raised by the caller
            outcome = None, error
        self._jobs.popleft()  # first, because the caller's next job must find the thread free
        on_done(*outcome)


def _close_django_connections() -> None:
    """Close the connections that Django has opened for this thread, as it does at the end of a request."""
    if (connections := getattr(sys.modules.get("django.db"), "connections", None)) is not None:
        with suppress(Exception):  # Django can be imported without settings
            connections.close_all()


def _traceback_of(thread: threading.Thread | None) -> TracebackType | None:
    """Return a traceback that ends where the thread is now, so that a timeout names the user's line."""
    trace = None
    if thread and (innermost := current_frames().get(thread.ident or 0)):
        for frame, line in traceback.walk_stack(innermost):
            trace = TracebackType(trace, frame, frame.f_lasti, line or 0)
    return trace
