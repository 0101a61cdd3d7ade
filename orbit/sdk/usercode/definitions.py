"""Warn about a function that is accepted, but will probably not do what its author means."""

from __future__ import annotations

import collections.abc
import inspect
import sys
import typing
import warnings
from collections.abc import Callable
from enum import Enum
from typing import Any, Final

import msgspec

from orbit.protocol.json.hints import classes_in, fields_of, is_model
from orbit.sdk.usercode.exceptions import is_ours
from orbit.sdk.usercode.standins import may_be_plain

_WRITTEN: Final = (Enum, bytearray, memoryview, type(None), msgspec.Raw, msgspec.UnsetType)


def warn(text: str) -> None:
    """Issue a RuntimeWarning at the line of the user's code that has called ours."""
    frame, level = sys._getframe(), 1  # noqa: SLF001 - documented
    while frame.f_back is not None and is_ours(frame):
        frame, level = frame.f_back, level + 1
    warnings.warn(text, RuntimeWarning, stacklevel=level)


def awaited(hint: Any) -> Any:
    """Return the type of the result for a function's return type. A worker awaits what can be awaited."""
    kind = typing.get_origin(hint) or hint
    if isinstance(kind, type) and issubclass(kind, collections.abc.Awaitable):
        return awaited((typing.get_args(hint) or [Any])[-1])
    return Any if hint in (typing.NoReturn, typing.Never) else hint


def unwritable(hint: Any) -> str | None:
    """Name a class in a type whose instances have no JSON. An abstract class may stand for one that has."""
    for kind in classes_in(hint):
        vague = kind in (object, Any) or inspect.isabstract(kind) or getattr(kind, "_is_protocol", False)
        if not (
            vague or is_model(kind) or fields_of(kind) is not None or may_be_plain(kind) or issubclass(kind, _WRITTEN)
        ):
            return f"{kind.__name__} is no type of data"
    return None


def hint_of(function: Callable[..., Any], name: str, default: object) -> Any:
    """Resolve only the annotation `name`, because the others may use names that are imported for type checkers only.

    Raises NameError.
    """
    if name not in (annotations := inspect.get_annotations(function)):
        return default
    holder = type("Holder", (), {"__annotations__": {name: annotations[name]}})
    return hints_of(holder, getattr(function, "__globals__", {}))[name]


def hints_of(owner: object, names: dict[str, Any] | None = None) -> dict[str, Any]:
    """Resolve annotations. `Annotated` only stays around a model, where it can say how to choose in a union."""
    scopes: tuple[Any, Any] = (names, None if names is None else {})
    plain, whole = (typing.get_type_hints(owner, *scopes, include_extras=extras) for extras in (False, True))
    return {name: whole[name] if any(map(is_model, classes_in(hint))) else hint for name, hint in plain.items()}
