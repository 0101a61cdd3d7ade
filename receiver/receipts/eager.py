"""Checks the return value of a function of `once` in an eager task of Celery, as tests run them.

In a worker, `once` commits a *receipt* with the function's writes: a row that proves the call and stores its return
value for later attempts. Storing can convert the value, as from a subclass to its base, or refuse it. An eager task
runs in its caller's process without a receipt, and just gets the original. So that a test still shows the difference,
this module warns about it.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final

from orbit.sdk.usercode.definitions import warn
from receiver.receipts.call import name_of
from receiver.receipts.values import difference_in_worker

_OUTER_REQUEST: Final[ContextVar[object]] = ContextVar("receiver_eager_once", default=None)
"""The request of the eager task in which a call of `once` is running."""


def is_outermost_call() -> bool:
    """Whether the caller is in an eager task, and in no other `once` of it. A worker gives such a call a receipt."""
    request = _eager_request()
    return request is not None and request is not _OUTER_REQUEST.get()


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
        try:
            warn(f"once: {name_of(function)} works in this eager task, but a worker would {difference}")
        except RuntimeWarning as warning:  # a filter has made it an error
            # Only show it. Raising would fail a call whose writes have already committed.
            warnings.showwarning(warning, RuntimeWarning, __file__, 0)
    return value


def _eager_request() -> object:
    """Return Celery's request of the running task if that is eager and not `exactly_once`, and otherwise None."""
    if (state := sys.modules.get("celery._state")) is None or (task := state.get_current_worker_task()) is None:
        return None
    return task.request if task.request.is_eager and not getattr(task, "exactly_once", False) else None
