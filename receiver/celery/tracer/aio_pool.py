"""Let Celery's own tracer run the tasks of an application that has installed the one of celery-aio-pool.

That is a copy of an old tracer of Celery, which calls a task in another thread, with another event loop. So an async
engine would be shared between two loops, and no time limit would reach a task. `awaiting` does its job instead.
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
    """Call this before a tracer is built. Apps with another transport keep the library's tracer."""
    if (library_function := getattr(sys.modules.get("celery_aio_pool"), "build_async_tracer", None)) is not None:
        _redirect(library_function)


@cache
def _redirect(library_function: FunctionType) -> None:
    """Change the function itself, because a wrapper such as Sentry's keeps it, and the library can install it again."""
    build = partial(
        _build_tracer, _load_celery_builder(), _copy_function(library_function, library_function.__globals__)
    )
    library_function.__defaults__, library_function.__kwdefaults__ = None, {"receiver_build": build}
    library_function.__code__ = _forward.__code__


def _forward(*args: object, receiver_build: Callable[..., object], **kwargs: object) -> object:
    """This runs with the globals of the library, so it can use none of ours."""
    return receiver_build(*args, **kwargs)


def _build_tracer(
    celery_builder: Any, library_builder: Any, name: str, task: Any, *args: object, **kwargs: object
) -> object:
    if not uses_our_transport(task.app):
        return library_builder(name, task, *args, **kwargs)
    tracer = celery_builder(name, task, *args, **kwargs)
    # The library also awaits a coroutine that a plain function returns.
    awaiting.share_request(task)
    wrap_task_function(tracer, lambda call: awaiting.await_if_coroutine(call()))
    return tracer


def _load_celery_builder() -> Callable[..., object]:
    """Return Celery's `build_tracer`. The application has overwritten it, so its module is executed once more."""
    spec = trace.__spec__
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return partial(_copy_function(inspect.unwrap(module.build_tracer), vars(trace)), Info=trace.TraceInfo)


def _copy_function(function: Any, function_globals: dict[str, Any]) -> FunctionType:
    copy = FunctionType(function.__code__, function_globals, argdefs=function.__defaults__)
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy
