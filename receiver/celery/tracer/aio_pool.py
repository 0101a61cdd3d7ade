"""Use Celery's own tracer even if the application has installed the tracer of the library celery-aio-pool.

To run `async def` tasks, applications let that library replace Celery's `build_tracer` with a copy of an old version.
The copy calls a task in another thread, with another event loop. In our worker, an async database engine would then be
shared between two loops, and no time limit would reach a task. Our module `awaiting` runs async tasks, so the library
is not needed.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from functools import cache, partial
from importlib.util import module_from_spec
from types import FunctionType
from typing import Any

from celery.app import trace

from receiver.celery.apps import uses_our_transport
from receiver.celery.tracer import awaiting
from receiver.celery.tracer.closure import wrap_task_function


def bypass_tracer() -> None:
    """Patch the library if it is imported. Call this before a tracer is built.

    Apps with another transport keep the library's tracer.
    """
    if (library_function := getattr(sys.modules.get("celery_aio_pool"), "build_async_tracer", None)) is not None:
        _redirect(library_function)


@cache
def _redirect(library_function: FunctionType) -> None:
    """Make the library's function call `_build_tracer`, by replacing its code object with that of `_forward`.

    Assigning another function to its name would not do. A wrapper such as Sentry's keeps a reference to the original
    function object, and the library can install that object again. So the object itself is changed.
    """
    build = partial(
        _build_tracer, _load_celery_builder(), _copy_function(library_function, library_function.__globals__)
    )
    # `_forward` runs with the library's globals, so it gets `build` as the default value of its keyword parameter.
    library_function.__defaults__, library_function.__kwdefaults__ = None, {"receiver_build": build}
    library_function.__code__ = _forward.__code__


def _forward(*args: object, receiver_build: Callable[..., object], **kwargs: object) -> object:
    return receiver_build(*args, **kwargs)


def _build_tracer(
    celery_builder: Any, library_builder: Any, name: str, task: Any, *args: object, **kwargs: object
) -> object:
    if not uses_our_transport(task.app):
        return library_builder(name, task, *args, **kwargs)
    tracer = celery_builder(name, task, *args, **kwargs)
    # The library also awaits a coroutine that a plain function returns, so we do that too.
    awaiting.share_request(task)
    wrap_task_function(tracer, lambda call: awaiting.await_if_coroutine(call()))
    return tracer


def _load_celery_builder() -> Callable[..., object]:
    """Return Celery's `build_tracer`. The application has overwritten it, so its module is executed once more."""
    spec = trace.__spec__
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    # Only the function's code is taken from the second module. It must use the globals of the real one, and also its
    # `TraceInfo`, because the default of `Info` is the second module's copy of that class.
    return partial(_copy_function(inspect.unwrap(module.build_tracer), vars(trace)), Info=trace.TraceInfo)


def _copy_function(function: Any, function_globals: dict[str, Any]) -> FunctionType:
    copy = FunctionType(function.__code__, function_globals, argdefs=function.__defaults__)
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy
