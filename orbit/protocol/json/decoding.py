"""Read the JSON of a payload or result into a user's type. msgspec reads it, and passes each model on to Pydantic."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from orbit.protocol.json.fractions import fraction_text, read_fraction
from orbit.protocol.json.hints import classes_in, is_model, keys_read, stands_for_time, time_class
from orbit.protocol.json.unset import decode_with_unset, may_list_unset


class ValidationError(msgspec.ValidationError, ValueError):
    """For older versions of msgspec, whose own is no ValueError."""


class _ModelRefused(ValueError):
    """Carries Pydantic's first complaint through msgspec. It has no text, so msgspec's is only the model's path."""

    def __init__(self, error: Any) -> None:
        super().__init__()
        first = error.errors()[0]
        self.reason: str = first["msg"]
        self.steps: tuple[str | int, ...] = first["loc"]


class Decoder:
    """Reads JSON as `kind`. If `exact`, a fraction for which the type does not ask for a float becomes a Decimal."""

    def __init__(self, kind: Any, *, exact: bool = False) -> None:
        """Raises TypeError for a type that cannot be read."""
        self.kind, self._exact = kind, exact
        self._adapter: Any = None
        reader = partial(msgspec.json.Decoder, float_hook=read_fraction if exact else None, dec_hook=self._custom)
        try:
            self._decode = reader(kind).decode
        except TypeError:
            if not any(map(is_model, classes_in(kind))):
                raise
            # msgspec cannot choose in a union with a model, so Pydantic reads the whole type.
            self._adapter, self._decode = _adapter(kind), reader().decode

    def decode(self, text: str | bytes) -> Any:
        """Raises msgspec.ValidationError, which is also a ValueError. The path in its text has no data."""
        if may_list_unset(text) and msgspec.Raw not in classes_in(self.kind):  # Raw passes the JSON on to its reader
            return decode_with_unset(text, self._read)
        return self._read(text)

    def _read(self, text: str | bytes) -> Any:
        try:
            if self._adapter is None:
                return self._decode(text)
            return self._validated(self._adapter.validate_python, self._adapter.validate_json, self._decode(text))
        except _ModelRefused as refused:
            raise self._explained(refused, "$") from refused.__cause__
        except msgspec.ValidationError as error:
            if isinstance(cause := error.__cause__, _ModelRefused):
                raise self._explained(cause, str(error).partition("`")[2].rstrip("`") or "$") from cause.__cause__
            if ValueError in type(error).__mro__:
                raise
            raise ValidationError(*error.args) from cause

    def _custom(self, kind: Any, value: object) -> object:
        if is_model(kind):
            return self._validated(kind.model_validate, kind.model_validate_json, value)
        if isinstance(kind, type) and stands_for_time(kind):
            return msgspec.convert(value, time_class(kind))
        return kind.model_validate(value) if hasattr(kind, "model_validate") else value

    def _validated(self, as_python: Callable[[Any], Any], as_json: Callable[[bytes], Any], value: object) -> Any:
        if self._exact:
            # Pydantic's own reader makes floats of all fractions. But only there does a strict model take a text as a
            # datetime, or a list as a tuple.
            with suppress(ValueError):
                return as_python(value)
        try:
            return as_json(msgspec.json.encode(_with_numbers(value) if self._exact else value))
        except ValueError as error:
            if not hasattr(error, "errors"):
                raise
            raise _ModelRefused(error) from error

    def _explained(self, refused: _ModelRefused, path: str) -> ValidationError:
        """Word it as msgspec does. A step that is no field of the type is a key of a dict, and may be data."""
        models = [kind for kind in classes_in(self.kind, inside_models=True) if is_model(kind)]
        known = {key for model in models for name in model.model_fields for key in (name, *keys_read(model, name))}  # type: ignore[attr-defined]
        path += "".join(f".{step}" if step in known else "[...]" for step in refused.steps)
        return ValidationError(f"{refused.reason} - at `{path}`")


def _adapter(kind: Any) -> Any:
    pydantic = sys.modules["pydantic"]  # the type has a model, so the user has imported it
    try:
        return pydantic.TypeAdapter(kind)
    except pydantic.PydanticUserError as error:
        raise TypeError(error.message.partition(". ")[0]) from None


def _with_numbers(value: Any) -> Any:
    """Prepare what was read with exact fractions for being written again."""
    if isinstance(value, dict):
        return {key: _with_numbers(part) for key, part in value.items()}
    if isinstance(value, list):
        return list(map(_with_numbers, value))
    return value if value is None or isinstance(value, str | int) else msgspec.Raw(fraction_text(value))


def path_of(error: msgspec.ValidationError) -> str | None:
    """Return where a value does not fit, such as `$.text`. Unlike the rest of the error's text, this has no data."""
    # msgspec has no attribute for it. Its message is like "Expected `str`, got `int` - at `$.text`".
    reason, _, path = str(error).rpartition(" - at `$")
    at = f"${path.rstrip('`')}" if reason else None
    missing = re.fullmatch(r"Object missing required field `([^`]+)`", reason or path)  # a name from the type
    return f"{at or '$'}.{missing[1]}" if missing else at


def unreadable(kind: Any) -> str | None:
    """Return why JSON cannot be read as this type, or None."""
    try:
        if Decoder(kind)._adapter is not None:  # noqa: SLF001 - of this module
            return None
        return _strange(msgspec.inspect.type_info(kind), set())
    except (TypeError, NameError) as error:
        return str(error)


def _strange(information: Any, seen: set[int]) -> str | None:
    """Name the first class in a type that is neither known to msgspec nor a model."""
    if isinstance(information, msgspec.inspect.CustomType):
        kind: Any = information.cls
        known = kind is object or is_model(kind) or (isinstance(kind, type) and stands_for_time(kind))
        return None if known else f"{getattr(kind, '__name__', kind)} is no type of data"
    if id(information) in seen or not isinstance(information, msgspec.inspect.Type | msgspec.inspect.Field):
        return None
    seen.add(id(information))
    for name in information.__struct_fields__:
        value = getattr(information, name)
        for part in value if isinstance(value, tuple) else (value,):
            if (found := _strange(part, seen)) is not None:
                return found
    return None
