"""Look at a function before it is a handler, and at what it returns: decorators hide whether it is async."""

from __future__ import annotations

import dis
import functools
import inspect
from collections.abc import Awaitable, Callable
from types import CoroutineType, FunctionType, MethodType
from typing import Any, TypeGuard


def called(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the function that will run, also for a partial, a cache, or an object with `__call__`."""
    while True:
        # From Python 3.14 on, `isroutine` is also true for a partial.
        if isinstance(function, functools.partial):
            function = function.func
        elif isinstance(function, functools._lru_cache_wrapper):  # noqa: SLF001 - the only name of this class
            function = function.__wrapped__
        else:
            return function if inspect.isroutine(function) else type(function).__call__


def yields(function: Callable[..., Any]) -> bool:
    """Whether a call returns a generator, so that nothing of the function would run."""
    inside = called(function)
    return inspect.isgeneratorfunction(inside) or inspect.isasyncgenfunction(inside)


def returns_nothing(function: Callable[..., Any]) -> bool:
    """Whether a function is certain to return None, so that there is never anything to await.

    A decorator's function looks the same from outside as an ordinary one, but it returns what it has called.
    """
    inside = called(function)
    if isinstance(inside, MethodType):
        inside = inside.__func__
    if not isinstance(inside, FunctionType) or inspect.iscoroutinefunction(inside) or yields(inside):
        return False
    before = None
    for step in dis.get_instructions(inside):
        if step.opname == "RETURN_CONST" and step.argval is not None:
            return False
        if step.opname == "RETURN_VALUE" and (
            before is None or step.is_jump_target or not before.opname.startswith("LOAD_") or before.argval is not None
        ):
            return False
        before = step
    return True


def is_awaitable(value: object) -> TypeGuard[Awaitable[Any]]:
    """Whether a value can be awaited. The value itself is not asked."""
    return issubclass(type(value), Awaitable)


def was_awaited(value: object) -> bool:
    """Whether a value is a coroutine that has already begun, so that it cannot be awaited again."""
    return isinstance(value, CoroutineType) and inspect.getcoroutinestate(value) != inspect.CORO_CREATED


def is_pending(value: object) -> TypeGuard[Awaitable[Any]]:
    """Whether a value is yet to be awaited."""
    return is_awaitable(value) and not was_awaited(value)


def close(value: Awaitable[Any]) -> None:
    """Close a coroutine that will not be awaited. Otherwise, Python prints a warning about it."""
    if isinstance(value, CoroutineType):
        value.close()
