"""Support `async def` Celery tasks and hooks, by wrapping them so that their coroutines are run to completion.

Celery itself would take a task's coroutine for its return value, and would drop that of a hook.

Only Celery's own call of a task is awaited. Any other caller, such as `await my_task()` in another task, gets the
coroutine. The wrapper goes directly around the task's function, so that the wrappers of `autoretry_for` and `pydantic`
see its real outcome. A base class with a custom `__call__` gets the coroutine, and must await or run it.
"""

from __future__ import annotations

import inspect
import sys
import threading
import traceback
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, update_wrapper, wraps
from types import CellType, FunctionType
from typing import Any, Final
from weakref import WeakSet

from celery._state import _task_stack
from celery.utils.threads import get_ident

from orbit.sdk.usercode.functions import was_awaited
from receiver.celery.messages.conversion import is_exactly_once

_NOT_AWAITED_MESSAGE: Final = """\
the async task {} has not run, because `__call__` of its base class returns the coroutine without awaiting it. Give the
task a base class with an `async def __call__`, or move the work of `__call__` into the task. For Flask, that is:

    @shared_task(base=celery.Task)
    async def my_task():
        with flask_app.app_context():
            ..."""

_INLINE_CALLER_MODULES: Final = ("celery.app.builtins", "celery.backends.base")
"""These modules of Celery call a task as a plain function, without a request of its own: the first for each item of
`task.map()`, and the second for an error callback. These calls are Celery's too, and must be awaited."""
_WRAPPER_MODULES: Final = ("celery.", "sentry_sdk.", __name__)
_HOOKS: Final = ("before_start", "on_success", "on_failure", "on_retry", "after_return")
_HOOK_CALLER_MODULES: Final = ("celery.", "receiver.celery.")

EAGER_TASK_NAME: Final[ContextVar[str | None]] = ContextVar("receiver_celery_eager", default=None)
_WAITING_THREAD: Final[ContextVar[list[object] | None]] = ContextVar("receiver_celery_caller", default=None)
"""Celery's id of the thread that waits for the running coroutine, as the only item of a list.

An asyncio task that the coroutine starts gets a copy of the context, which `reset` does not reach. But the copy shares
the list, so emptying that when the coroutine has ended takes the id from all copies.
"""
_prepared_tasks: Final[WeakSet[Any]] = WeakSet()


def prepare_task(task: Any) -> None:
    """Let Celery's calls of an async task or hook await it. Plain ones stay as they are.

    Call this before Celery builds the task's tracer.
    """
    if task in _prepared_tasks:
        return
    _prepared_tasks.add(task)
    prepare_hooks(task)
    name = function_attribute_of(task)
    function, cls = getattr(task, name), task.__class__
    if not (_may_be_async(function, set()) or inspect.iscoroutinefunction(cls.__call__)):
        return
    # A custom `__call__` is recognised by its module, because Celery's `task_has_custom` would also count the one that
    # Celery's own worker patches in.
    if not cls.__call__.__module__.startswith("celery."):
        cls.__call__ = _wrap_custom_call(cls.__call__)
    elif (cell := _find_pydantic_cell(function)) is not None:
        cell.cell_contents = _wrap_function(task, cell.cell_contents)
    else:
        setattr(task, name, _wrap_function(task, function))
    share_request(task)


def prepare_hooks(task: Any) -> None:
    """Wrap the async hooks that are not wrapped yet. A test's mock stays as it is."""
    for name in _HOOKS:
        hook = getattr(task, name)
        if (inspect.ismethod(hook) or inspect.isfunction(hook)) and _may_be_async(hook, set()):
            _wrap_hook(task, name)


def share_request(task: Any) -> None:
    """Let a coroutine see the `self.request` and `current_task` of the thread that waits for it.

    Celery keeps these for each thread or greenlet, but a coroutine can run in other threads. So this replaces the
    function by which Celery's two stacks identify the current thread.
    """
    task.request_stack.__ident_func__ = _task_stack.__ident_func__ = _request_thread_id


def _wrap_hook(task: Any, name: str) -> None:
    """Let Celery's calls of a hook await it, so that its exception reaches Celery as that of a plain hook does."""
    instance_hook = vars(task).get(name)

    class Awaiting(partial[object]):
        """Inherits from `partial`, which `iscoroutinefunction` looks through, so the hook still counts as async."""

        def __call__(self, /, *args: object, **kwargs: object) -> object:
            caller = sys._getframe(1).f_globals.get("__name__", "")  # noqa: SLF001 - it is a documented API
            value = (instance_hook or _bound_class_attribute(task, name))(*args, **kwargs)
            return await_if_coroutine(value) if caller.startswith(_HOOK_CALLER_MODULES) else value

    setattr(task, name, Awaiting(getattr(task, name)))
    share_request(task)


def _bound_class_attribute(task: Any, name: str) -> Any:
    """Return a hook of the task's class, bound to the task. Call this each time, because a test can patch the class."""
    attribute = inspect.getattr_static(task.__class__, name)
    return attribute.__get__(task, task.__class__) if hasattr(attribute, "__get__") else attribute


def await_if_coroutine(value: object) -> object:
    return _run_to_completion(value) if is_unstarted_coroutine(value) else value


def function_attribute_of(task: Any) -> str:
    """Return the name of the attribute that has a task's own function, which `autoretry_for` moves."""
    return "_orig_run" if hasattr(task, "_orig_run") else "run"


def is_unstarted_coroutine(value: object) -> bool:
    return issubclass(type(value), Coroutine) and not was_awaited(value)


def _may_be_async(function: Any, seen: set[int]) -> bool:
    """Whether a function is async, or is a decorator's wrapper around one that is.

    Only a call shows whether a wrapper returns the coroutine.
    """
    if id(function) in seen:
        return False
    seen.add(id(function))
    inner = [function.__wrapped__] if hasattr(function, "__wrapped__") else []
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # the variable has no value yet
            if type(cell.cell_contents) is FunctionType:  # `isinstance` would evaluate a lazy proxy
                inner.append(cell.cell_contents)
    return inspect.iscoroutinefunction(function) or any(_may_be_async(wrapped, seen) for wrapped in inner)


def _find_pydantic_cell(function: Any) -> CellType | None:
    """Return the closure cell in which the wrapper of `pydantic=True` keeps the task's function, or None.

    That wrapper must get the function's value, and not its coroutine.
    """
    if getattr(function, "__globals__", {}).get("__name__") != "celery.app.base":
        return None
    cells: dict[str, CellType] = dict(zip(function.__code__.co_freevars, function.__closure__, strict=True))
    return cells.get("task_fun")


def _claim_call(task: Any) -> bool:
    """Return whether the call of a task that begins now is Celery's own, and so must be awaited."""
    request = task.request
    if not (request.called_directly or request.get("receiver_was_called")):
        request.receiver_was_called = True
        # A task with the option `exactly_once` must not be async. In a worker, its coroutine is left unawaited, so that
        # `receiver.celery.running.exactly_once` finds it and raises an error.
        return request.is_eager or not is_exactly_once(task)
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        module = frame.f_globals.get("__name__", "")
        if module in _INLINE_CALLER_MODULES:
            return True
        if not module.startswith(_WRAPPER_MODULES):
            break
    return False


def _wrap_function(task: Any, function: Callable[..., object]) -> Callable[..., object]:

    class Awaiting(partial[object]):
        """Inherits from `partial`, which `iscoroutinefunction` looks through, so `task.run` still counts as async."""

        def __call__(self, /, *args: object, **kwargs: object) -> object:
            is_from_celery = _claim_call(task)
            value = function(*args, **kwargs)
            return await_if_coroutine(value) if is_from_celery else value

    return update_wrapper(Awaiting(function), function)


def _wrap_custom_call(original: Callable[..., Any]) -> Callable[..., object]:
    """Wrap the `__call__` of a task's base class. Celery's call raises TypeError if that does not run the task."""

    @wraps(original)
    def call(task: Any, /, *args: object, **kwargs: object) -> object:
        is_from_celery = _claim_call(task)
        value = original(task, *args, **kwargs)
        if not (is_from_celery and is_unstarted_coroutine(value)):
            return value
        if _may_be_async(original, set()):
            return _run_to_completion(value)
        # A plain `__call__` may hold a transaction or a lock around the task, and has already left that. Running the
        # coroutine now would do the work outside of it.
        value.close()
        raise TypeError(_NOT_AWAITED_MESSAGE.format(task.name))

    return call


def _run_to_completion(value: Any) -> object:
    """Run a coroutine, and any coroutine that it returns, and return the final value. This blocks."""
    run, waiting_thread = _choose_runner(), [_request_thread_id()]
    token = _WAITING_THREAD.set(waiting_thread)
    try:
        while is_unstarted_coroutine(value):
            value = run(value)
        return value
    finally:
        waiting_thread.clear()
        _WAITING_THREAD.reset(token)


def _choose_runner() -> Callable[[Any], object]:
    # These imports are late, because a process that only sends tasks needs none of the worker's modules, and an
    # application without Django may have no asgiref.
    from orbit.sdk.runner.processes.limits import OwnLimits
    from receiver.celery.tracer import loops

    # In a child process of the worker, where `OwnLimits.current` is set, the main thread must run the child's loop,
    # because time limits only work there.
    is_in_child = OwnLimits.current is not None and threading.current_thread() is threading.main_thread()
    if EAGER_TASK_NAME.get() is None or is_in_child or "asgiref.sync" not in sys.modules:
        return loops.run_coroutine
    from receiver.celery.tracer import caller_thread

    return caller_thread.run_coroutine


def _request_thread_id() -> object:
    return next(iter(_WAITING_THREAD.get() or ()), None) or get_ident()
