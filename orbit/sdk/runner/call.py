"""A handler that runs in the worker's own process: in the event loop if it is async, and otherwise in a thread."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

from orbit.protocol.json.strict import Value
from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.sdk.runner.current import RunningAttempt
from orbit.sdk.runner.handlers import RegisteredHandler, StopReason, TaskContext
from orbit.sdk.runner.invocation import Invocation
from orbit.sdk.runner.outcome import NOT_CALLED, Code, Crashed, HandlerOutcome
from orbit.sdk.runner.threads import Threads
from orbit.sdk.usercode.functions import close
from orbit.tracing import Span

TASK_NAME: Final = "orbit-handler"

INTERRUPTED: Final = Crashed(Code.HANDLER_RAISED)

_log = logging.getLogger(__name__)


class AnyCall(Protocol):
    """A running handler, in this process or in a child. Only for the event loop's thread."""

    @property
    def outcome(self) -> HandlerOutcome | None:
        """The outcome, or None while the handler is running."""

    @property
    def ended_at(self) -> float | None:
        """When the handler ended, which is earlier than the event loop learns of it."""

    @property
    def pid(self) -> int:
        """The process that runs the handler, or 0 if there is none now."""

    @property
    def killable(self) -> bool:
        """Whether the handler is certain to end after `stop`."""

    def stop(self, reason: StopReason) -> None:
        """Tell the handler to stop."""

    def leased_until(self, deadline: float) -> None:
        """Note when the handler must stop unless the lease is renewed."""


class Call:
    """An `AnyCall` in this process."""

    killable = False

    def __init__(
        self,
        handler: RegisteredHandler,
        payload: Value,
        context: TaskContext,
        *,
        threads: Threads | None,
        limits: Limits,
        ended: Callable[[], None],
        clock: Callable[[], float] = lease_clock.now,
        span: Span | None = None,
        on_error: Callable[[BaseException], object] | None = None,
        attempt: RunningAttempt | None = None,
    ) -> None:
        """Call the handler at once, within `span`. When it has ended, `ended` is called in the event loop.

        An async handler needs no `threads`. `on_error` gets the handler's exception, for tests.
        """
        self._handler = handler
        self._context = context
        self._ended = ended
        self._task: asyncio.Task[None] | None = None
        run = self._run = Invocation(
            handler, payload, context, limits=limits, clock=clock, span=span, on_error=on_error, attempt=attempt
        )
        if handler.is_async:
            self._begin(self._call_async())
        else:
            loop = asyncio.get_running_loop()
            if threads is None or not threads.run(
                lambda: run.inside.run(run.call_sync), lambda: self._leave_thread(loop)
            ):
                run.end(NOT_CALLED)

    @property
    def outcome(self) -> HandlerOutcome | None:
        return self._run.outcome

    @property
    def ended_at(self) -> float | None:
        return self._run.ended_at

    @property
    def pid(self) -> int:
        return os.getpid()

    @property
    def done(self) -> bool:
        """Whether the handler has ended."""
        return self._run.outcome is not None

    def stop(self, reason: StopReason) -> None:
        """Tell the handler to stop through its context. Also cancel it if it is async."""
        if not self.done:
            self._context.cancelled.set(reason)
            if self._task is not None:
                self._task.cancel()

    def leased_until(self, deadline: float) -> None:
        """Do nothing, because only the event loop can stop this handler."""

    def _begin(self, part: Coroutine[Any, Any, None]) -> None:
        name = f"{TASK_NAME} {self._handler} attempt {self._context.attempt_id}"
        self._task = asyncio.create_task(part, name=name, context=self._run.inside)
        self._task.add_done_callback(self._task_ended)

    async def _call_async(self) -> None:
        self._run.call()
        await self._run.await_rest()

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        if self._run.rest is not None:  # cancelled before the first step of what the function had returned
            close(self._run.rest)
            self._run.end(Crashed(Code.HANDLER_CANCELLED))
        elif self.outcome is None:
            # Cancelled before its first step, or ended by a signal's exception between two of our own lines.
            self._run.end(NOT_CALLED if task.cancelled() else INTERRUPTED)
        if not task.cancelled():
            task.exception()  # otherwise asyncio prints its text
        self._ended()

    def _leave_thread(self, loop: asyncio.AbstractEventLoop) -> None:
        if self.outcome is None and self._run.rest is None:
            # Another thread can raise an exception in this one at any line, as some libraries for timeouts do.
            self._run.end(INTERRUPTED)
        try:
            loop.call_soon_threadsafe(self._thread_ended)
        except RuntimeError:  # the loop is closed: the runner ended without this handler
            _log.warning("handler %s: ended after the worker had stopped", self._handler)

    def _thread_ended(self) -> None:
        if self._run.rest is None:
            self._ended()
            return
        self._begin(self._run.await_rest())
        if self._context.cancelled.is_set():
            assert self._task is not None
            # After its first step, so that the handler can react.
            asyncio.get_running_loop().call_soon(self._task.cancel)
