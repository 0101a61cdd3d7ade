"""Gives a function a name that can be stored, and knows which functions `once` decorates without a key."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Any, Final

from orbit.sdk.runner.current import ATTEMPT
from orbit.sdk.usercode.functions import called

_decorated_without_key: Final[dict[str, set[str]]] = {}
"""The identities that `once` has wrapped without a key outside of any task, with their variants."""


def identity_of(function: Callable[..., Any]) -> str:
    """Return the module and the name of the function below all decorators and partials."""
    # A decorator can be above or below a partial, so `called` is applied on both sides.
    inner = called(inspect.unwrap(called(function)))
    name = _name_of(inner.__code__) if hasattr(inner, "__code__") else inner.__qualname__
    return f"{getattr(inner, '__module__', None)}:{name}"


def identity_of_frame(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}:{_name_of(frame.f_code)}"


def variant_of(function: Callable[..., Any]) -> str:
    """Return the names of the functions that are bound into this one, and of its object's class.

    They tell apart functions with one identity, such as those of a decorator without `functools.wraps`, or an inherited
    method. Bound data does not count, because it is an argument, which a retry may change.
    """
    return " ".join(_bound_names(function, set()))


def short_name(identity: str | None) -> str:
    """Return the function's own name, short enough for two of them to fit into a task's cause."""
    return identity.partition(":")[2].rpartition(".")[2][:48] if identity else "the whole task"


def note_wrapped(function: Callable[..., Any], key: str) -> None:
    # What tasks wrap is left out, so that no decision depends on which tasks this process has happened to run.
    if not key and ATTEMPT.get() is None:
        _decorated_without_key.setdefault(identity_of(function), set()).add(variant_of(function))


def is_decorated_without_key(identity: str, variant: str | None) -> bool:
    """If so, no deploy has renamed the function, or given it a key."""
    variants = _decorated_without_key.get(identity)
    return variants is not None and (not variant or variant in variants)


def _bound_names(function: Callable[..., Any], seen: set[int]) -> Iterator[str]:
    function = inspect.unwrap(function)
    bound: list[Any] = []
    if isinstance(function, partial):
        yield from _bound_names(function.func, seen)
        bound = [*function.args, *function.keywords.values()]
    elif isinstance(function, FunctionType):
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # the variable has no value yet
                bound.append(cell.cell_contents)
    else:
        owner = function.__self__ if isinstance(function, MethodType) else function
        yield (owner if isinstance(owner, type) else type(owner)).__qualname__
    for value in bound:
        # Not `isinstance`, which would make a lazy object load itself.
        if type(value) in {FunctionType, MethodType, partial} and id(value) not in seen:
            seen.add(id(value))
            yield identity_of(value)
            yield from _bound_names(value, seen)


def _name_of(code: CodeType) -> str:
    """Return a function's qualified name, and for a lambda also the names that it uses.

    The lambdas of one function share a name. Line numbers cannot tell them apart, because a deploy changes those.
    """
    used = (*code.co_names, *code.co_freevars) if code.co_name == "<lambda>" else ()
    return " ".join((code.co_qualname, *used))
