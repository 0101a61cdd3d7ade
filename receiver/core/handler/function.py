"""Inspects a user's function: whether it can be a handler for result events, and whether it is async.

A handler is checked when it is loaded or registered, so that a wrong one is refused before the first event arrives.
"""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any

from orbit.sdk.usercode import functions
from orbit.sdk.usercode.named import is_named

if TYPE_CHECKING:
    from collections.abc import Callable


def is_handler_named(handler: object, name: str) -> bool:
    """Whether `name`, a text of the form `package.module:name`, refers to this handler.

    If the user has configured a Celery app, the handler is our adapter for it, which has that app as `celery`.
    """
    return is_named(handler, name) or is_named(getattr(handler, "celery", None), name)


def why_not_a_handler(candidate: object) -> str:
    """Return why `candidate` cannot be a handler, or an empty string if it can."""
    if not callable(candidate):
        return "is not a function"
    if functions.yields(candidate):
        return "must not have `yield`, because a call would run nothing of it"
    try:
        inspect.signature(candidate, follow_wrapped=False).bind(None, None)
    except TypeError:
        return "must take two arguments: the transaction and the event"
    except ValueError:
        pass  # a compiled function may have no signature
    return ""


def is_async(function: Callable[..., Any]) -> bool:
    """Whether a function is an `async def`, or leads to one through `__wrapped__`, which `functools.wraps` sets."""
    inner = functions.called(function)
    wrapped = getattr(inner, "__wrapped__", getattr(function, "__wrapped__", None))
    return inspect.iscoroutinefunction(inner) or (wrapped is not None and is_async(wrapped))


class UserFunction:
    """A user's function (`target`) and how to call it. With `batch`, it takes a list of events instead of one."""

    def __init__(self, function: Callable[..., Any], *, batch: bool = False) -> None:
        self.target = function
        self.is_async = is_async(function)
        self.batch = batch

    @property
    def line(self) -> str | None:
        """The `file:number` at which the function is defined, if that is known."""
        code = getattr(inspect.unwrap(functions.called(self.target)), "__code__", None)
        return None if code is None else f"{code.co_filename}:{code.co_firstlineno}"
