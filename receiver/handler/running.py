"""Run a user's function: an async one on the event loop, and any other in a thread.

That choice can be wrong for a wrapper: `lambda tx, event: gather(...)` needs the loop, and a wrapper that calls
`asyncio.run` needs a thread. When such a function fails, `run` records it in `call.misplaced`, and `Handler` repeats
the call with the function in the other place.
"""

from __future__ import annotations

import asyncio
import re
import traceback
from contextvars import Context, copy_context
from types import AsyncGeneratorType, GeneratorType
from typing import TYPE_CHECKING, Final

from sqlalchemy.exc import MissingGreenlet
from sqlalchemy.util import greenlet_spawn

from orbit.sdk.usercode import functions
from receiver.handler.transaction import SyncTransaction

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.handler.function import Function
    from receiver.handler.transaction import CallScope

_NO_LOOP: Final = re.compile(
    "no (running|current) event loop|awaitable is required|coroutine was expected|'await' expression|can't be awaited"
    "|has no attribute '(run_sync|sync_session|sync_connection)'"
)
"""Matches the errors of async code that was run in a thread, or was given a SyncTransaction.

These errors have no exception class of their own, so only their messages identify them.
"""


async def run(function: Function, call: CallScope, events: list[Event]) -> None:
    """Call the function, await its result, and flush the ORM session. Its exceptions pass on. Safe to cancel."""
    argument, moved, result = events if function.batch else events[0], function in call.moved, None
    try:
        if function.is_async == moved:
            result = await _in_thread(function, call, argument)
        else:
            result = function.target(SyncTransaction(call) if moved else call.transaction, argument)
        # An async function that returns a coroutine has forgotten its `await`.
        while result is not None and functions.is_awaitable(result) and not functions.was_awaited(result):
            result = await result
        if isinstance(call.dbapi.failure, MissingGreenlet):
            raise call.dbapi.failure  # the function has caught it
    except Exception as error:
        if not moved and (result is None if function.is_async else _lacks_loop(error)):
            call.misplaced = function
            traceback.clear_frames(error.__traceback__)  # frees unawaited coroutines before the next call
        raise
    if type(result) in {GeneratorType, AsyncGeneratorType, map, filter}:
        call.dbapi.refuse("the handler returned an iterator, which nobody runs")
    if call.must_flush:
        await greenlet_spawn(call.flush)


async def _in_thread(function: Function, call: CallScope, argument: object) -> object:
    results = []  # The thread must not keep the result, or a coroutine in it would be freed after the call.

    def run() -> Context:
        try:
            results.append(function.target(SyncTransaction(call), argument))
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
