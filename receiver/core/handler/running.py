"""Runs a function of the user's handler: an async one on the event loop, and any other in a thread.

For a wrapper, such as a decorator or a lambda, that place can be wrong, which only shows when it fails. The function is
then *misplaced*. `Handler.invoke` undoes the call's writes, and repeats the call with the function *moved* to the other
place. A function is moved only once, and only in these cases:

1. To a thread: a plain wrapper of an async function counts as async, but raises an exception instead of returning a
   coroutine. It may have called `asyncio.run`, which fails on the event loop.
2. To the loop: `lambda tx, e: book(tx.session, e)` has passed the blocking session to the async function `book`, which
   fails. On the loop, the same `tx.session` is the async session that `book` needs.
3. To the loop: `lambda tx, e: gather(...)` has called something that needs a running event loop.

After any other failure in a thread, the function stays there, because a blocking function would stall the event loop.
"""

from __future__ import annotations

import dis
import traceback
from contextvars import Context, copy_context
from types import AsyncGeneratorType, GeneratorType
from typing import TYPE_CHECKING, Any

from sqlalchemy import Executable, inspect
from sqlalchemy.orm import InstanceState
from sqlalchemy.util import greenlet_spawn

from orbit.sdk.usercode import functions
from receiver.core.handler.lock_advice import explain_with_lock
from receiver.core.handler.queued import explain_await
from receiver.core.handler.scope import Misplaced
from receiver.core.handler.transaction import OnlyAsync
from receiver.core.handler.unreturned import UNRETURNED_CALLS
from receiver.core.inbox.attempts import attempt_of

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.core.handler.function import UserFunction
    from receiver.core.handler.scope import CallScope


async def run(function: UserFunction, call: CallScope, events: list[Event]) -> None:
    """Call the function, await its result, and flush the ORM session. Safe to cancel.

    Wherever the function is called, an awaitable that it returns is awaited on the event loop.
    """
    argument = events if function.batch else events[0]
    was_moved = function in call.moved
    belongs_in_thread = not function.is_async
    in_thread = not belongs_in_thread if was_moved else belongs_in_thread
    has_returned = awaitable_may_block = False
    try:
        if in_thread:
            result = await _call_in_thread(function, call, argument, events[0])
        else:
            result = _call_on_loop(function, call, argument)
        # If the function has used the blocking session or connection in its thread, it may have passed that to the
        # awaitable that it returns. The awaitable runs on the event loop, where it cannot use it.
        awaitable_may_block = in_thread and call.dbapi.is_used_by_thread and functions.is_awaitable(result)
        has_returned = True
        # Await repeatedly, because an async function that has forgotten an `await` returns another coroutine.
        while result is not None and functions.is_pending(result):
            result = await result
        if awaitable_may_block and call.dbapi.failure is not None:
            raise call.dbapi.failure  # the awaitable has caught this error, but it must still lead to the move
    except Exception as error:
        explain_await(error)
        explain_with_lock(error)
        if was_moved:  # it has now failed in both places
            is_misplaced = False
        elif has_returned:  # its awaitable has failed: case 2 in the module's docstring
            is_misplaced = awaitable_may_block
        else:  # the function itself has failed: case 1 if it ran on the loop, and perhaps case 3 in a thread
            is_misplaced = function.is_async or _needs_event_loop(error)
        if is_misplaced:
            call.misplaced = Misplaced(function, awaitable_error=error if has_returned else None)
            traceback.clear_frames(error.__traceback__)  # frees unawaited coroutines before the next call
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


def _call_on_loop(function: UserFunction, call: CallScope, argument: object) -> object:
    if function not in call.moved:
        return function.target(call.transaction, argument)
    # `call.moved` maps the function to the error of its awaitable in case 2, and to None in case 3.
    if (earlier_error := call.moved[function]) is None:
        return function.target(call.sync_transaction, argument)
    # The move has only helped if the function again returns an awaitable, and has neither raised nor caught an error
    # that fails the event. Otherwise it really is a blocking function, and the earlier error is the one to report.
    try:
        result = function.target(call.sync_transaction, argument)
    except Exception:  # noqa: BLE001
        result = None
    if functions.is_awaitable(result):
        if call.dbapi.failure is None:
            return result
        functions.close(result)
    raise earlier_error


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


def _needs_event_loop(error: Exception) -> bool:
    """Whether a function has failed in its thread because no event loop runs there. Where it was raised tells that."""
    if type(error) not in {RuntimeError, TypeError}:
        return type(error) is OnlyAsync
    innermost: Any = error.__traceback__
    while innermost.tb_next is not None:
        innermost = innermost.tb_next
    frame = innermost.tb_frame
    if frame.f_globals.get("__package__") == "asyncio":
        return True
    # `asyncio.get_running_loop` is written in C, so its error seems to come from the frame that has called it. It is
    # recognised by the instruction that has failed: nearly every other RuntimeError comes from a `raise` statement.
    return type(error) is RuntimeError and dis.opname[frame.f_code.co_code[innermost.tb_lasti]] != "RAISE_VARARGS"
