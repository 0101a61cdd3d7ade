"""Look into the type of a payload or result: its alternatives, its fields, and the Pydantic models in it.

Pydantic is no dependency and is never imported here. A model is known by its methods.
"""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, TypeVar

import msgspec

T = TypeVar("T")

_WRAPPERS: Final = (typing.Annotated, typing.Required, typing.NotRequired, typing.Final)


def _cached(function: Callable[[Any], T]) -> Callable[[Any], T]:
    return lru_cache(maxsize=1_024)(function)


def is_model(kind: object) -> bool:
    """Whether a class is a model of Pydantic 2."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def keys_read(model: Any, name: str) -> list[str]:
    """Return the keys under which a model reads a field. A path into a nested value is no such key."""
    field, config = model.model_fields[name], model.model_config
    alias = field.validation_alias if config.get("validate_by_alias", True) else None
    if alias is None:
        return [name]
    paths = [getattr(choice, "path", [choice]) for choice in getattr(alias, "choices", [alias])]
    by_name = config.get("populate_by_name") or config.get("validate_by_name")
    return [path[0] for path in paths if len(path) == 1] + ([name] if by_name else [])


@_cached
def fields_of(kind: Any) -> dict[str, str] | None:
    """Return the attributes of a dataclass, attrs class, Struct or model, each with its JSON key. Otherwise None."""
    if issubclass(kind, msgspec.Struct):
        return dict(zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True))
    if is_model(kind):
        return {name: field.serialization_alias or name for name, field in kind.model_fields.items()}
    if dataclasses.is_dataclass(kind):
        return {field.name: field.name for field in dataclasses.fields(kind)}
    if hasattr(kind, "__attrs_attrs__"):
        return {field.name: field.name for field in kind.__attrs_attrs__}
    return None


@_cached
def field_hints(kind: Any) -> dict[str, Any]:
    """Return the types of a class's fields, also of a TypedDict or NamedTuple. Empty if they cannot be resolved."""
    if is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    names = list(fields_of(kind) or ()) or getattr(kind, "_fields", [])
    if names or (issubclass(kind, dict) and hasattr(kind, "__total__")):
        with suppress(NameError, TypeError):
            return {name: hint for name, hint in typing.get_type_hints(kind).items() if not names or name in names}
    return {}


def alternatives(hint: Any) -> list[Any]:
    """Return the members of a union, or else the type itself, without aliases and annotations."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (typing.Union, types.UnionType):
        return [alternative for argument in arguments for alternative in alternatives(argument)]
    if origin in _WRAPPERS:
        return alternatives(arguments[0])
    if isinstance(hint, typing.NewType):
        return alternatives(hint.__supertype__)
    if type(hint).__name__ == "TypeAliasType":  # of Python 3.12, or of typing_extensions
        return alternatives(hint.__value__)
    return [hint]


def classes_in(hint: Any, *, inside_models: bool = False) -> list[type]:
    """Return the classes that a type names, at any depth."""
    found: dict[type, None] = {}
    seen: dict[int, object] = {}  # a type can contain itself, and need not be hashable
    waiting = [hint]
    while waiting:
        if id(next_hint := waiting.pop()) in seen:
            continue
        seen[id(next_hint)] = next_hint
        for alternative in alternatives(next_hint):
            waiting += typing.get_args(alternative)
            if isinstance(kind := typing.get_origin(alternative) or alternative, type):
                found[kind] = None
                if inside_models or not is_model(kind):
                    waiting += field_hints(kind).values()
    return list(found)


def time_class(kind: type) -> Any:
    """Return the class of the module `datetime` that a class is or extends, or None.

    The module itself is not asked, because freezegun replaces its classes.
    """
    return next((base for base in kind.__mro__ if base.__module__ == "datetime" and base.__name__ != "tzinfo"), None)


def stands_for_time(kind: type) -> bool:
    """Whether every datetime or date counts as an instance of this class, as with those of freezegun."""
    return hasattr(real := time_class(kind), "min") and isinstance(real.min, kind)
