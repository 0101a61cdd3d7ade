"""Warns in an eager Celery task, which has no receipts, about calls of `once` that would go wrong in a worker."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final
from weakref import WeakKeyDictionary

from orbit.sdk.usercode.definitions import warn
from receiver.receipts.call import name_of
from receiver.receipts.functions import identity_of
from receiver.receipts.keyless import describe_two_functions
from receiver.receipts.values import difference_in_worker

_OUTER_REQUEST: Final[ContextVar[object]] = ContextVar("receiver_eager_once", default=None)
"""The request of the eager task in which a call of `once` is running."""

_first_function_by_request: Final[WeakKeyDictionary[object, str]] = WeakKeyDictionary()


def is_outermost_call() -> bool:
    """Whether the caller is in an eager task, and in no other `once` of it. A worker gives such a call a receipt."""
    request = _eager_request()
    return request is not None and request is not _OUTER_REQUEST.get()


def check_call_without_key(function: Callable[..., Any]) -> None:
    identity = identity_of(function)
    if (first := _first_function_by_request.setdefault(_eager_request(), identity)) != identity:
        _warn(describe_two_functions(first, identity))


def call_and_check_value(call: Callable[[], Any], function: Callable[..., Any]) -> Any:
    """Return the value of `call`, which runs the user's `function`, and warn if a worker would change or refuse it."""
    token = _OUTER_REQUEST.set(_eager_request())
    try:
        value = call()
    finally:
        _OUTER_REQUEST.reset(token)
    difference = None
    with suppress(Exception):  # the call has committed, and the value's own code can raise anything
        difference = difference_in_worker(value, function)
    if difference is not None:
        _warn(f"once: {name_of(function)} works in this eager task, but a worker would {difference}")
    return value


def _warn(text: str) -> None:
    try:
        warn(text)
    except RuntimeWarning as warning:  # a filter has made it an error, which must not change what the task writes
        warnings.showwarning(warning, RuntimeWarning, __file__, 0)


def _eager_request() -> object:
    if (state := sys.modules.get("celery._state")) is None or (task := state.get_current_worker_task()) is None:
        return None
    return task.request if task.request.is_eager and not getattr(task, "exactly_once", False) else None
