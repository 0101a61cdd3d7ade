"""Runs a function of the user's handler: an async one on the event loop, and any other in a thread.

A plain wrapper of async code, such as a decorator or a lambda, can need the other place, which only shows when it
fails. Its error then gets advice.
"""

from __future__ import annotations

from contextvars import Context, copy_context
from inspect import iscoroutinefunction
from types import AsyncGeneratorType, GeneratorType
from typing import TYPE_CHECKING, Final

from sqlalchemy import Executable, inspect
from sqlalchemy.exc import MissingGreenlet
from sqlalchemy.orm import InstanceState
from sqlalchemy.util import greenlet_spawn

from orbit.sdk.usercode import functions
from receiver.core.handler.running.lock_advice import explain_with_lock
from receiver.core.handler.running.unreturned import UNRETURNED_CALLS
from receiver.core.handler.sql.guard import Advice
from receiver.core.handler.sql.queued import explain_await
from receiver.core.handler.transaction import OnlyAsync
from receiver.core.inbox.attempts import attempt_of

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.core.handler.function import UserFunction
    from receiver.core.handler.scope import CallScope

_ASYNC_WRAPPER: Final = Advice(
    "a plain function that runs async code has a blocking transaction, or no event loop: make that wrapper an"
    " `async def`, and await the code in it"
)
_WORDS_OF_ASYNCIO: Final[dict[type, str]] = {RuntimeError: "event loop", TypeError: "awaitable is required"}
"""They only choose the advice. The result fails either way."""


async def run(function: UserFunction, call: CallScope, events: list[Event]) -> None:
    """Call the function, await its result, and flush the ORM session. Safe to cancel.

    Wherever the function is called, an awaitable that it returns is awaited on the event loop.
    """
    argument = events if function.batch else events[0]
    awaitable_may_block = False
    try:
        if function.is_async:
            result = function.target(call.transaction, argument)
        else:
            result = await _call_in_thread(function, call, argument, events[0])
            # If the function has used the blocking session or connection in its thread, it may have passed that to the
            # awaitable that it returns. The awaitable runs on the event loop, where it cannot use it.
            awaitable_may_block = call.dbapi.is_used_by_thread and functions.is_awaitable(result)
        # Await repeatedly, because an async function that has forgotten an `await` returns another coroutine.
        while result is not None and functions.is_pending(result):
            result = await result
        if awaitable_may_block and call.dbapi.failure is not None:
            raise call.dbapi.failure  # the awaitable has caught this error, but it must still get the advice
    except Exception as error:
        explain_await(error)
        explain_with_lock(error)
        causes = (one for one in (error, call.dbapi.failure) if one is not None)
        if any(_suggests_async_wrapper(function, one, awaitable_may_block=awaitable_may_block) for one in causes):
            error.add_note(_ASYNC_WRAPPER)
        raise
    UNRETURNED_CALLS.get().note_return()  # an async function also shows that results get through
    # The code of a generator or a lazy iterator has not run, so its rows are not written.
    if type(result) in {GeneratorType, AsyncGeneratorType, map, filter}:
        call.dbapi.refuse("the handler returned an iterator, which nobody runs")
    if result is not None and any(map(_is_unwritten, result if isinstance(result, list | tuple) else [result])):
        call.dbapi.refuse(
            "the handler returned a statement or a new model, which nobody writes: pass it to transaction.execute() or"
            " session.add(), and return nothing"
        )
    if call.must_flush:
        await greenlet_spawn(call.flush)


def _is_unwritten(value: object) -> bool:
    state = inspect(value, raiseerr=False) if hasattr(type(value), "__mapper__") else None
    return isinstance(value, Executable) or (isinstance(state, InstanceState) and state.transient)


async def _call_in_thread(function: UserFunction, call: CallScope, argument: object, first_event: Event) -> object:
    unreturned = UNRETURNED_CALLS.get()
    unreturned.note_call(first_event.task_id, attempt_of(first_event.event_id))
    # The result is passed in a list that is emptied below. If the thread kept a reference to it, a coroutine in it
    # would only be freed after the call has ended.
    results = []

    def call_and_flush() -> Context:
        try:
            with unreturned.in_thread(first_event.task_id):
                results.append(function.target(call.sync_transaction, argument))
                if not functions.is_awaitable(results[0]):
                    call.flush()
        finally:
            call.keep_thread_for_listeners()
        return copy_context()

    for variable, value in (await call.thread.run(call_and_flush)).items():
        variable.set(value)  # a wrapper may have set it for the coroutine that it returns
    return results.pop()


def _suggests_async_wrapper(function: UserFunction, error: BaseException, *, awaitable_may_block: bool) -> bool:
    if iscoroutinefunction(functions.called(function.target)):
        return False
    words = _WORDS_OF_ASYNCIO.get(type(error))
    if words is not None and any(type(text) is str and words in text for text in error.args):
        return True
    is_about_blocking = type(getattr(error, "orig", error)) in {TypeError, MissingGreenlet}
    return type(error) is OnlyAsync or (awaitable_may_block and is_about_blocking)
