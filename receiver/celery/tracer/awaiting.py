"""Await an `async def` task, whose coroutine Celery would take for its value.

That happens right around the function, so that `autoretry_for`, `pydantic` and a base class see its real outcome.
Whoever else calls the task still gets the coroutine.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, update_wrapper, wraps
from types import CellType, FunctionType
from typing import Any, Final
from weakref import WeakSet

from celery._state import _task_stack
from celery.app.trace import task_has_custom
from celery.utils.threads import get_ident

from orbit.sdk.usercode.functions import was_awaited
from receiver.celery.tracer.callers import read_source, returns_to_celery

_NOT_AWAITED: Final = (
    "the async task {} has not run, because `__call__` of its base class uses the coroutine without awaiting it;"
    " write `return self.run(*args, **kwargs)` there, or make it `async def __call__` and await the call"
)

_CALLER: Final[ContextVar[list[object] | None]] = ContextVar("receiver_celery_caller", default=None)
"""Celery's id of the thread that waits for the running coroutine. The list is empty once that has ended."""
_prepared: Final[WeakSet[Any]] = WeakSet()
_handed_out: Final[WeakSet[Any]] = WeakSet()
"""The coroutines that were left to their callers."""


def prepare(task: Any) -> None:
    """Let Celery's calls of an async task await it. A plain task stays as it is. Call this before it has a tracer."""
    if task in _prepared:
        return
    _prepared.add(task)
    name = name_of_function(task)
    function, cls = getattr(task, name), task.__class__
    if not (_may_be_async(function, set()) or inspect.iscoroutinefunction(cls.__call__)):
        return
    if (cell := _cell_of_pydantic(function)) is not None:
        cell.cell_contents = _awaiting(cell.cell_contents)
    else:
        setattr(task, name, _awaiting(function))
    if task_has_custom(task, "__call__"):
        read_source(cls)
        cls.__call__ = _awaiting_call(cls.__call__)
    # Celery keeps `self.request` and `current_task` for each thread or greenlet, but a coroutine can use several.
    task.request_stack.__ident_func__ = _task_stack.__ident_func__ = _ident


def name_of_function(task: Any) -> str:
    """Return the attribute that has a task's own function, which `autoretry_for` moves."""
    return "_orig_run" if hasattr(task, "_orig_run") else "run"


def is_unstarted(value: object) -> bool:
    """Whether a value is a coroutine of which nothing has run."""
    return issubclass(type(value), Coroutine) and not was_awaited(value)


def _may_be_async(function: Any, seen: set[int]) -> bool:
    """A decorator has the function in `__wrapped__` or in its closure. Only a call shows what it does with it."""
    if id(function) in seen:
        return False
    seen.add(id(function))
    inner = [function.__wrapped__] if hasattr(function, "__wrapped__") else []
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # the variable has no value yet
            if type(cell.cell_contents) is FunctionType:  # `isinstance` would evaluate a lazy proxy
                inner.append(cell.cell_contents)
    return inspect.iscoroutinefunction(function) or any(_may_be_async(wrapped, seen) for wrapped in inner)


def _cell_of_pydantic(function: Any) -> CellType | None:
    """Return where the wrapper of `pydantic=True` keeps the task's function, whose value it must get."""
    if getattr(function, "__globals__", {}).get("__name__") != "celery.app.base":
        return None
    cells: dict[str, CellType] = dict(zip(function.__code__.co_freevars, function.__closure__, strict=True))
    return cells.get("task_fun")


class _Awaiting(partial[object]):
    """A partial, because `iscoroutinefunction` looks through one, and a base class may ask that about `run`."""

    def __call__(self, /, *args: object, **kwargs: object) -> object:
        value = super().__call__(*args, **kwargs)
        if is_unstarted(value):
            if returns_to_celery(inspect.currentframe()):
                return _await(value)
            _handed_out.add(value)
        return value


def _awaiting(function: Callable[..., object]) -> Callable[..., object]:
    return update_wrapper(_Awaiting(function), function)


def _awaiting_call(original: Callable[..., Any]) -> Callable[..., object]:
    @wraps(original)
    def call(task: Any, /, *args: object, **kwargs: object) -> object:
        value = original(task, *args, **kwargs)
        if not (is_unstarted(value) and returns_to_celery(inspect.currentframe())):
            return value
        if value in _handed_out:  # now, it would run after the COMMIT or outside of the lock that `__call__` may have
            value.close()
            raise TypeError(_NOT_AWAITED.format(task.name))
        return _await(value)

    return call


def _await(value: Any) -> object:
    from receiver.celery.tracer import loops  # a sender needs none of the runner

    caller = [_ident()]
    token = _CALLER.set(caller)
    try:
        while is_unstarted(value):
            value = loops.run(value)
        return value
    finally:
        caller.clear()
        _CALLER.reset(token)


def _ident() -> object:
    return next(iter(_CALLER.get() or ()), None) or get_ident()
