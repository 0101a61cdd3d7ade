"""A user's function: whether it can be a handler, and whether it runs on the event loop or in a thread."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, TypeAlias

from sqlalchemy.util import greenlet_spawn

from orbit.sdk.usercode import functions
from receiver.handler.threads import in_thread
from receiver.handler.transaction import SyncTransaction, Transaction

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.handler.transaction import Call

OnResult: TypeAlias = "Callable[[Transaction, Event], Awaitable[object]] | Callable[[SyncTransaction, Event], object]"
"""The type of a handler."""


class NeedsThread(Exception):
    """The function has turned out to be a plain one, and has sent nothing. Make a new call `in_a_thread`."""


def unsuitable(found: object) -> str:
    """Return why this cannot be a handler, or an empty text."""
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


def is_plain(function: Callable[..., Any]) -> bool | None:
    """Whether a function does its work before it returns. None if it returns something, which may be a coroutine."""
    if inspect.iscoroutinefunction(inner := functions.called(function)):
        return False
    if functions.returns_nothing(function):
        return True
    return is_plain(inner.__wrapped__) if hasattr(inner, "__wrapped__") else None


class Function:
    """Runs a function. If its code does not tell whether it is plain, `plain` does, or else its first call.

    That call is made on the event loop. Wrappers such as `lambda tx, event: gather(...)` need it, and a plain function
    cannot send a statement there.
    """

    def __init__(self, function: Callable[..., Any], *, batch: bool = False, plain: bool | None = None) -> None:
        self._function = function
        self._plain = plain if (known := is_plain(function)) is None else known
        self.batch = batch

    @property
    def line(self) -> str | None:
        """Where the function is defined."""
        code = getattr(inspect.unwrap(functions.called(self._function)), "__code__", None)
        return None if code is None else f"{code.co_filename}:{code.co_firstlineno}"

    async def run(self, call: Call, events: list[Event], *, in_a_thread: bool = False) -> None:
        """Call it, await what it returns, and flush its session. Raises what it raises. Safe to cancel."""
        argument = events if self.batch else events[0]
        if self._plain or in_a_thread:
            try:
                result = await in_thread(partial(self._run_plain, call, argument))
            except asyncio.CancelledError:
                self._plain = True  # it blocks, and would never have time for two calls
                raise
            self._plain = self._plain or not functions.is_awaitable(result)
        elif self._plain is None:
            result = self._try_on_loop(call, argument)
        else:
            result = self._function(call.transaction, argument)
        # An async function that returns a coroutine has forgotten its `await`.
        while result is not None and functions.is_awaitable(result) and not functions.was_awaited(result):
            frame = getattr(result, "cr_frame", None)
            result = await result
            # The traceback of a caught exception can keep the variables alive, and `watch` would see them too late.
            call.coroutines += () if frame is None else _coroutines_in(frame.f_locals.values(), but=result)
        if type(result) in {GeneratorType, AsyncGeneratorType, map, filter}:
            call.dbapi.refuse("the handler returned an iterator, which nobody runs")
        if call.must_flush:
            await greenlet_spawn(call.flush)

    def _run_plain(self, call: Call, argument: object) -> object:
        result = self._function(SyncTransaction(call), argument)
        call.flush()
        return result

    def _try_on_loop(self, call: Call, argument: object) -> object:
        try:
            result = self._function(call.transaction, argument)
        except Exception:  # noqa: BLE001 - if the loop is not the reason, it is raised again in the thread
            result = None
        if not functions.is_awaitable(result):
            raise NeedsThread
        self._plain = False
        return result


def _coroutines_in(values: Iterable[Any], *, but: object) -> list[CoroutineType[Any, Any, Any]]:
    """Return the coroutines among some variables, and those of lists that begin with one."""
    found = []
    for value in values:
        if type(value) is CoroutineType:
            found.append(value)
        elif type(value) in {list, tuple} and value and type(value[0]) is CoroutineType:
            found += [one for one in value if type(one) is CoroutineType]
    return [one for one in found if one is not but]
