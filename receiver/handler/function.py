"""A user's function: whether it can be a handler, and whether it runs on the event loop or in a thread."""

from __future__ import annotations

import asyncio
import inspect
import re
import traceback
from collections.abc import Awaitable, Callable
from contextvars import Context, copy_context
from types import AsyncGeneratorType, GeneratorType
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from sqlalchemy.exc import MissingGreenlet
from sqlalchemy.util import greenlet_spawn

from orbit.sdk.usercode import functions
from receiver.handler.transaction import SyncTransaction, Transaction

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.handler.transaction import CallScope

OnResult: TypeAlias = "Callable[[Transaction, Event], Awaitable[object]] | Callable[[SyncTransaction, Event], object]"
"""The type of a handler."""

_NO_LOOP: Final = re.compile(
    "no (running|current) event loop|awaitable is required|coroutine was expected|'await' expression|can't be awaited"
    "|has no attribute '(run_sync|sync_session|sync_connection)'"
)
"""Matches the errors of async code that was run in a thread, or was given a SyncTransaction.

These errors have no exception class of their own, so only their messages identify them.
"""


def unsuitable(found: object) -> str:
    """Return why `found` cannot be a handler, or an empty string if it can."""
    if not callable(found):
        return "is not a function"
    if functions.yields(found):
        return "must not have `yield`, because a call would run nothing of it"
    try:
        inspect.signature(found, follow_wrapped=False).bind(None, None)
    except TypeError:
        return "must take two arguments: the transaction and the event"
    except ValueError:
        pass  # a compiled function may have no signature
    return ""


def is_async(function: Callable[..., Any]) -> bool:
    """Whether a function is an `async def`, or leads to one through `__wrapped__`, which `functools.wraps` sets."""
    inner = functions.called(function)
    wrapped = getattr(inner, "__wrapped__", getattr(function, "__wrapped__", None))
    return inspect.iscoroutinefunction(inner) or (wrapped is not None and is_async(wrapped))


class Function:
    """A user's function. An async one runs on the event loop, and any other in a thread.

    That choice can be wrong for a wrapper: `lambda tx, event: gather(...)` needs the loop, and a wrapper that calls
    `asyncio.run` needs a thread. When such a function fails, `run` records it in `call.misplaced`, and `Handler`
    repeats the call with the function in the other place.
    """

    def __init__(self, function: Callable[..., Any], *, batch: bool = False) -> None:
        self._function = function
        self._async = is_async(function)
        self.batch = batch

    @property
    def line(self) -> str | None:
        """Where the function is defined."""
        code = getattr(inspect.unwrap(functions.called(self._function)), "__code__", None)
        return None if code is None else f"{code.co_filename}:{code.co_firstlineno}"

    async def run(self, call: CallScope, events: list[Event]) -> None:
        """Call the function, await its result, and flush the ORM session. Its exceptions pass on. Safe to cancel."""
        argument, moved, result = events if self.batch else events[0], self in call.moved, None
        try:
            if self._async == moved:
                result = await self._in_thread(call, argument)
            else:
                result = self._function(SyncTransaction(call) if moved else call.transaction, argument)
            # An async function that returns a coroutine has forgotten its `await`.
            while result is not None and functions.is_awaitable(result) and not functions.was_awaited(result):
                result = await result
            if isinstance(call.dbapi.failure, MissingGreenlet):
                raise call.dbapi.failure  # the function has caught it
        except Exception as error:
            if not moved and (result is None if self._async else _lacks_loop(error)):
                call.misplaced = self
                traceback.clear_frames(error.__traceback__)  # frees unawaited coroutines before the next call
            raise
        if type(result) in {GeneratorType, AsyncGeneratorType, map, filter}:
            call.dbapi.refuse("the handler returned an iterator, which nobody runs")
        if call.must_flush:
            await greenlet_spawn(call.flush)

    async def _in_thread(self, call: CallScope, argument: object) -> object:
        results = []  # The thread must not keep the result, or a coroutine in it would be freed after the call.

        def run() -> Context:
            try:
                results.append(self._function(SyncTransaction(call), argument))
                if not functions.is_awaitable(results[0]):
                    call.flush()
            finally:
                call.keep_thread_for_listeners()
            return copy_context()

        for variable, value in (await call.thread.run(run)).items():
            variable.set(value)  # a wrapper may have set it for the coroutine that it returns
        return results.pop()


def _lacks_loop(error: Exception) -> bool:
    if type(error) not in {RuntimeError, TypeError, AttributeError}:
        return isinstance(error, MissingGreenlet)
    *_, (frame, _) = traceback.walk_tb(error.__traceback__)
    # If `gather` gets the rows of a blocking `fetch`, its error only says "unhashable", so the frame is checked too.
    return _NO_LOOP.search(str(error)) is not None or frame.f_code is asyncio.gather.__code__
