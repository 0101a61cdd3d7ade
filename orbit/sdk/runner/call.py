"""One call of a sync or async handler. It catches all exceptions, and stores how the handler ended."""

from __future__ import annotations

import asyncio
import contextvars
import logging
import os
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

from orbit.protocol.json.strict import Value
from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.runtime.records import emit
from orbit.sdk.runner.handlers import (
    InvalidPayload,
    RegisteredHandler,
    StopReason,
    TaskContext,
    WorkerCancelled,
    WorkerFailure,
)
from orbit.sdk.runner.outcome import NOT_CALLED, REASONS, Broke, Code, Uncalled, Word, error_of, raised, returned
from orbit.sdk.runner.threads import Threads
from orbit.sdk.usercode.django import OrmThread, fresh_connections
from orbit.sdk.usercode.exceptions import class_name, details, is_a, line_of, members
from orbit.sdk.usercode.forks import leave_child
from orbit.sdk.usercode.functions import close, is_awaitable, was_awaited
from orbit.tracing import Span

TASK_NAME: Final = "orbit-handler"

INTERRUPTED: Final = Broke(Code.HANDLER_RAISED)

NO_CACHE: Final = "do not cache an async function"

NO_CODE: Final = "; it has no valid code, so it counts like any other exception: call super().__init__(code)"

_log = logging.getLogger(__name__)


class Call:
    """A running handler. Only for the event loop's thread."""

    def __init__(
        self,
        handler: RegisteredHandler,
        payload: Value,
        context: TaskContext,
        *,
        threads: Threads,
        limits: Limits,
        ended: Callable[[], None],
        clock: Callable[[], float] = lease_clock.now,
        span: Span | None = None,
        on_error: Callable[[BaseException], object] | None = None,
    ) -> None:
        """Call the handler at once, within `span`. When it has ended, `ended` is called in the event loop.

        `on_error` gets the handler's exception, for tests.
        """
        self._on_error = on_error
        self._handler = handler
        self._payload = payload
        self._context = context
        self._limits = limits
        self._clock = clock
        self._ended = ended
        self._task: asyncio.Task[None] | None = None
        self._process = os.getpid()
        self.word: Word | None = None
        """The outcome, or None while the handler is running."""
        self.ended_at: float | None = None
        """When the handler ended. For a thread, this is earlier than the call of `ended`."""
        self._rest: Awaitable[Any] | None = None  # what the handler returned, if it must be awaited
        self._inside = contextvars.copy_context()
        self._span = span
        if span is not None:
            self._inside.run(span.activate)
        self._orm_thread = self._inside.run(OrmThread)
        if handler.is_async:
            self._begin(self._call_async())
        else:
            loop = asyncio.get_running_loop()
            if not threads.run(lambda: self._inside.run(self._call_sync), lambda: self._leave_thread(loop)):
                self._end(NOT_CALLED)

    @property
    def done(self) -> bool:
        """Whether the handler has ended."""
        return self.word is not None

    def stop(self, reason: StopReason) -> None:
        """Tell the handler to stop through its context. Also cancel it if it is async."""
        if not self.done:
            self._context.cancelled.set(reason)
            if self._task is not None:
                self._task.cancel()

    def _begin(self, part: Coroutine[Any, Any, None]) -> None:
        name = f"{TASK_NAME} {self._handler} attempt {self._context.attempt_id}"
        self._task = asyncio.create_task(part, name=name, context=self._inside)
        self._task.add_done_callback(self._task_ended)

    async def _call_async(self) -> None:
        self._call()
        await self._await_rest()

    def _call_sync(self) -> None:
        with fresh_connections():
            self._call()

    def _call(self) -> None:
        """Call the function, in the event loop or in a thread. Afterwards, there is an outcome or a rest to await."""
        # Catch everything: nobody would handle an exception, SystemExit would stop the event loop, and a cancellation
        # is part of the handler's outcome.
        if (arguments := self._arguments()) is None:
            return
        try:
            value = self._handler.function(*arguments)
        except BaseException as error:  # noqa: BLE001 - see above; `raised` decides what it means
            self._end(self._raised(error))
        else:
            self._take(value)

    async def _await_rest(self) -> None:
        while (rest := self._rest) is not None:
            self._rest = None
            try:
                value = await rest
            except BaseException as error:  # noqa: BLE001 - see above
                self._end(self._raised(error))
            else:
                self._take(value)

    def _take(self, value: object) -> None:
        if not is_awaitable(value):
            self._end(self._returned(value))
        elif was_awaited(value):
            _log.warning("handler %s: returned a coroutine that was awaited before; %s", self._handler, NO_CACHE)
            self._end(Broke(Code.INVALID_RESULT))
        else:
            self._rest = value

    def _arguments(self) -> tuple[object, ...] | None:
        """Convert the payload into arguments. If this fails, return None, and the handler is not called."""
        try:
            return self._handler.arguments(self._payload, self._context)
        except InvalidPayload as error:
            self._end(Uncalled(Code.INVALID_PAYLOAD, error.at))
        except BaseException as error:  # noqa: BLE001 - a payload's type can run any code when it is created
            _log.warning("handler %s: the payload's type raised %s", self._handler, class_name(error))
            self._end(Uncalled(Code.INVALID_PAYLOAD))
        return None

    def _returned(self, value: object) -> Word:
        word = returned(value, self._limits)
        if isinstance(word, Broke):
            self._log_refusal(word)
        return word

    def _raised(self, error: BaseException) -> Word:
        leave_child(self._process, error)
        if self._on_error is not None:
            self._on_error(error)
        word = raised(error, self._limits)
        if isinstance(word, Broke) and word.exception is not None:
            (first, *others) = members(error)
            trace = details(error).get("traceback")
            emit(
                _log,
                logging.WARNING,
                "handler %s: attempt %s raised %s at %s%s",
                self._handler,
                self._context.attempt_id,
                word.exception,
                line_of(error),
                NO_CODE if is_a(first, WorkerFailure, WorkerCancelled) and not others else "",
                error=error,
                orbit_traceback=trace,
                # Indented, so that no line of a message looks like a record of the log.
                exc_text=None if trace is None else f"    {trace}".replace("\n", "\n    "),
            )
        elif isinstance(word, Broke) and word.code is not Code.HANDLER_CANCELLED:
            self._log_refusal(word)  # of the details of a failure
        return word

    def _log_refusal(self, word: Broke) -> None:
        where = f": {word.part}" if word.part else ""
        _log.warning("handler %s: attempt %s: %s%s", self._handler, self._context.attempt_id, REASONS[word.code], where)

    def _end(self, word: Word) -> None:
        leave_child(self._process)
        self.ended_at = self._clock()
        self._orm_thread.close()
        if self._span is not None:
            self._span.end(error_of(word))
        self.word = word

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        if self._rest is not None:  # cancelled before the first step of what the function had returned
            close(self._rest)
            self._end(Broke(Code.HANDLER_CANCELLED))
        elif self.word is None:
            # Cancelled before its first step, or ended by a signal's exception between two of our own lines.
            self._end(NOT_CALLED if task.cancelled() else INTERRUPTED)
        if not task.cancelled():
            task.exception()  # otherwise asyncio prints its text
        self._ended()

    def _leave_thread(self, loop: asyncio.AbstractEventLoop) -> None:
        if self.word is None and self._rest is None:
            # Another thread can raise an exception in this one at any line, as some libraries for timeouts do.
            self._end(INTERRUPTED)
        try:
            loop.call_soon_threadsafe(self._thread_ended)
        except RuntimeError:  # the loop is closed: the runner ended without this handler
            _log.warning("handler %s: ended after the worker had stopped", self._handler)

    def _thread_ended(self) -> None:
        if self._rest is None:
            self._ended()
            return
        self._begin(self._await_rest())
        if self._context.cancelled.is_set():
            assert self._task is not None
            # After its first step, so that the handler can react.
            asyncio.get_running_loop().call_soon(self._task.cancel)
