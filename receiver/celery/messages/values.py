"""The return value of an `exactly_once` body on its way to its announcement. No I/O.

Without the option, Celery's tracer has the object itself. It gives that to `on_success` and the signals, and lets the
backend and each next step serialize it in their own ways. So the announcement should get an equal object.

An `end` has the value in one *form* that every release reads, normally that of `result_serializer`. If this may lose
something, as JSON does with a tuple, the member `exact` has a second form. Waiting tasks have these, so they may only
grow.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeAlias

from kombu import serialization
from kombu.exceptions import ContentDisallowed, DecodeError, EncodeError
from kombu.utils import json

from orbit.runtime.logs import get_logger

EncodedValue: TypeAlias = dict[str, Any]

EXACT_FIELD: Final = "exact"

_PICKLE: Final = "application/x-python-serialize"
_TAGGED: Final = "application/x-receiver-tagged-json"
"""JSON in which each container names its class. It is not registered with kombu, so no message can have it."""
_SCALARS: Final = (str, int, float, bool, type(None))
_COLLECTIONS: Final = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}

_log: Final = get_logger(__name__)


def success_outcome(
    value: object, conf: Any, of_steps: Sequence[str], *, is_stored: bool, is_passed_on: bool
) -> EncodedValue:
    """Return the `end` that announces a success. Raises EncodeError if somebody needs a value that has no form.

    `of_steps` names the serializers of the task and of the steps that follow it.
    """
    of_steps = accepted_serializers(of_steps, conf.accept_content)
    is_needed = is_stored or is_passed_on
    try:
        common = _common_form(value, conf, of_steps if is_needed else (), is_stored=is_stored)
    except EncodeError:
        if is_needed:
            raise
        common = encode(None, "json")
    end = {"state": "SUCCEEDED", **common}
    if common["type"] != _PICKLE and not _is_plain(value):
        for form in _exact_forms(value, conf, of_steps):
            if form != common and _can_replace(form, common, conf, is_stored=is_stored):
                return end | {EXACT_FIELD: form}
    return end


def decode_return_value(end: Mapping[str, Any], conf: Any) -> object:
    """Return the value of an `end`, from the best form that this worker accepts. Raises kombu's errors."""
    if EXACT_FIELD in end:
        try:
            return decode(end[EXACT_FIELD], conf)
        except (ContentDisallowed, DecodeError):
            _log.warning(
                "return value not restored", form=end[EXACT_FIELD]["type"], effect=f"it arrives as {end['type']}"
            )
    return decode(end, conf)


def _common_form(value: object, conf: Any, of_steps: Sequence[str], *, is_stored: bool) -> EncodedValue:
    """A value that the backend cannot store fails here, while the body can still be rolled back."""
    try:
        return encode(value, conf.result_serializer)
    except EncodeError:
        if is_stored:
            raise
    for name in of_steps:
        with suppress(EncodeError):
            return encode(value, name)
    return encode(value, "json")


def _exact_forms(value: object, conf: Any, of_steps: Sequence[str]) -> Iterator[EncodedValue]:
    """Yield the forms that the value can have, the most faithful first."""
    if accepted_serializers(["pickle"], conf.accept_content):
        with suppress(EncodeError):
            yield encode(value, "pickle")
    with suppress(TypeError, ValueError, RecursionError):
        yield _form(_TAGGED, "utf-8", json.dumps(_tagged(value)))
    for name in of_steps:
        with suppress(EncodeError):
            yield encode(value, name)


def _can_replace(form: EncodedValue, common: EncodedValue, conf: Any, *, is_stored: bool) -> bool:
    """Whether a form can be read, and leaves the result in the backend as it is."""
    try:
        restored = decode(form, conf)
        return not is_stored or form["type"] in {_PICKLE, _TAGGED} or encode(restored, conf.result_serializer) == common
    except (DecodeError, EncodeError):
        return False


def _readable(conf: Any) -> set[str]:
    """Return the content types that an announcement may have. Those of 0.6.0 have that of `result_serializer`."""
    readable: set[str] = serialization.prepare_accept_content([*conf.accept_content, conf.result_serializer, "json"])
    return readable


def accepted_serializers(names: Iterable[str], accept: Iterable[str]) -> list[str]:
    """Return those of these serializers that a value of `accept_content` allows."""
    types = serialization.prepare_accept_content(accept)
    return [name for name in dict.fromkeys(names) if serialization.registry.name_to_type.get(name) in types]


def serializer_of(celery: Any, step: Mapping[str, Any]) -> str:
    """Return the serializer with which a signature is sent."""
    of_task = getattr(celery.tasks.get(step["task"]), "serializer", celery.conf.task_serializer)
    return str((step.get("options") or {}).get("serializer") or of_task)


def from_json_text(text: str) -> EncodedValue:
    """Return the form of a value that a person has given as JSON."""
    return _form("application/json", "utf-8", text)


def encode(value: object, serializer: str) -> EncodedValue:
    """Raises EncodeError."""
    return _form(*serialization.dumps(value, serializer))


def _form(content_type: str, encoding: str, data: str | bytes) -> EncodedValue:
    data = data.encode() if isinstance(data, str) else data
    return {"type": content_type, "encoding": encoding, "value": b64encode(data).decode()}


def decode(form: Mapping[str, Any], conf: Any) -> object:
    """Undo `encode`. Raises kombu's errors."""
    data = b64decode(form["value"])
    if form["type"] == _TAGGED:
        return _untagged(json.loads(data))
    return serialization.loads(data, form["type"], form["encoding"], accept=_readable(conf))


def _is_plain(value: object) -> bool:
    """Whether a value only has JSON's own classes. One that contains itself is not plain."""
    with suppress(RecursionError):
        if type(value) is dict:
            return all(type(key) is str and _is_plain(one) for key, one in value.items())
        if type(value) is list:
            return all(map(_is_plain, value))
    return type(value) in _SCALARS


def _tagged(value: Any) -> object:
    """Raises TypeError for what would come back as something else, such as an enum or a named tuple."""
    kind = type(value)
    if kind in _SCALARS:
        return value
    if kind is dict:
        return ["dict", *(_tagged(one) for pair in value.items() for one in pair)]
    if kind in _COLLECTIONS.values():
        return [kind.__name__, *map(_tagged, value)]
    if type(json.loads(json.dumps(value))) is not kind:  # kombu knows times, Decimal, UUID, bytes and registered types
        raise TypeError(kind.__name__)
    return ["object", value]


def _untagged(tagged: Any) -> object:
    if type(tagged) is not list:
        return tagged
    tag, *members = tagged
    if tag == "object":
        return members[0]
    items = [_untagged(one) for one in members]
    return dict(zip(items[::2], items[1::2], strict=True)) if tag == "dict" else _COLLECTIONS[tag](items)
