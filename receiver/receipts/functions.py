"""Gives a function a name that can be stored, and tells whether the application still has a function of that name."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Any

from orbit.sdk.runner.current import reraising_interruption
from orbit.sdk.usercode.compiled import read_code_objects
from orbit.sdk.usercode.functions import called


def identity_of(function: Callable[..., Any]) -> str:
    """Return the module and the name of the function below all decorators and partials."""
    # A decorator can be above or below a partial, so `called` is applied on both sides.
    inner = called(inspect.unwrap(called(function)))
    name = _name_of(inner.__code__) if hasattr(inner, "__code__") else inner.__qualname__
    return f"{getattr(inner, '__module__', None)}:{name}"


def identity_of_frame(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}:{_name_of(frame.f_code)}"


def short_name(identity: str) -> str:
    """Return the function's own name, short enough for two of them to fit into a task's cause."""
    return identity.partition(":")[2].rpartition(".")[2][:48]


@reraising_interruption()
def is_gone(identity: str) -> bool:
    """Whether the application is known not to have this function."""
    module, _, name = identity.partition(":")
    try:
        return name not in map(_name_of, read_code_objects(module))
    except Exception:  # noqa: BLE001 - a loader can raise anything, and code that cannot be read proves nothing
        return False


def _name_of(code: CodeType) -> str:
    """Return a function's qualified name, and for a lambda also the names that it uses.

    The lambdas of one function share a name. Line numbers cannot tell them apart, because a deploy changes those.
    """
    used = (*code.co_names, *code.co_freevars) if code.co_name == "<lambda>" else ()
    return " ".join((code.co_qualname, *used))
