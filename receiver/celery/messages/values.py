"""Serialize a task's return value, so that a later task gets an equal object.

Normally, Celery's tracer gives the returned object itself to hooks, signals, the backend and the next steps. With
`exactly_once`, hooks and signals run after the commit, in an announcement. The value travels in the field `end` of that
task's message.

`end` has the value in a *primary* encoding, normally that of `result_serializer`. If this may
lose something, as JSON does with a tuple, the field `exact` has a second encoding. Tasks that are already queued have
this format, so fields may be added, but not changed or removed.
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
"""A serialized value: its content `type`, its character `encoding`, and its data in base64 as `value`."""

EXACT_FIELD: Final = "exact"

_PICKLE: Final = "application/x-python-serialize"
_TAGGED: Final = "application/x-receiver-tagged-json"
"""JSON in which each container names its class. It is not registered with kombu, so no message can have it."""
_SCALARS: Final = (str, int, float, bool, type(None))
_COLLECTIONS: Final = {collection.__name__: collection for collection in (list, tuple, set, frozenset)}

_log: Final = get_logger(__name__)


def success_outcome(
    value: object, conf: Any, step_serializers: Sequence[str], *, is_stored: bool, is_passed_on: bool
) -> EncodedValue:
    """Return the field `end` for a success. Raises EncodeError if the value is needed, but cannot be serialized.

    `step_serializers` names the serializers of the task and of the steps that follow it.
    """
    step_serializers = accepted_serializers(step_serializers, conf.accept_content)
    is_needed = is_stored or is_passed_on
    try:
        primary = _primary_encoding(value, conf, step_serializers if is_needed else (), is_stored=is_stored)
    except EncodeError:
        if is_needed:
            raise
        # Only hooks and signals get this value, which is no reason to fail the task. They get None, unless an exact
        # encoding is found below.
        primary = encode(None, "json")
    end = {"state": "SUCCEEDED", **primary}
    # Pickle keeps all types, and a plain value has none to lose.
    if primary["type"] != _PICKLE and not _is_plain_json(value):
        for candidate in _exact_encodings(value, conf, step_serializers):
            if candidate != primary and _can_replace(candidate, primary, conf, is_stored=is_stored):
                return end | {EXACT_FIELD: candidate}
    return end


def decode_return_value(end: Mapping[str, Any], conf: Any) -> object:
    """Return the value in an `end`, from the best encoding that this worker accepts. Raises kombu's errors."""
    if EXACT_FIELD in end:
        try:
            return decode(end[EXACT_FIELD], conf)
        except (ContentDisallowed, DecodeError):
            _log.warning(
                "return value not restored", form=end[EXACT_FIELD]["type"], effect=f"it arrives as {end['type']}"
            )
    return decode(end, conf)


def _primary_encoding(value: object, conf: Any, step_serializers: Sequence[str], *, is_stored: bool) -> EncodedValue:
    """Serialize a value with `result_serializer`. Unless the backend stores it, fall back to other serializers.

    A value that the backend cannot store must fail here, while the task's transaction can still be rolled back.
    """
    try:
        return encode(value, conf.result_serializer)
    except EncodeError:
        if is_stored:
            raise
    for name in step_serializers:
        with suppress(EncodeError):
            return encode(value, name)
    return encode(value, "json")


def _exact_encodings(value: object, conf: Any, step_serializers: Sequence[str]) -> Iterator[EncodedValue]:
    """Yield the encodings that the value can have, the most faithful first."""
    if accepted_serializers(["pickle"], conf.accept_content):
        with suppress(EncodeError):
            yield encode(value, "pickle")
    with suppress(TypeError, ValueError, RecursionError):
        yield _to_encoded_value(_TAGGED, "utf-8", json.dumps(_add_type_tags(value)))
    for name in step_serializers:
        with suppress(EncodeError):
            yield encode(value, name)


def _can_replace(candidate: EncodedValue, primary: EncodedValue, conf: Any, *, is_stored: bool) -> bool:
    """Whether the announcement may use `candidate` instead of the primary encoding.

    If the backend stores the value, the announcement may be the one that does so, from the decoded candidate. That must
    store the same data as the primary encoding has. Pickle and tagged JSON keep the value's types, so only a candidate
    from another serializer is tested for that.
    """
    try:
        restored = decode(candidate, conf)
        if not is_stored or candidate["type"] in {_PICKLE, _TAGGED}:
            return True
        return encode(restored, conf.result_serializer) == primary
    except (DecodeError, EncodeError):
        return False


def _accepted_content_types(conf: Any) -> set[str]:
    """Return the content types in which an announcement may carry a value.

    That of `result_serializer` is allowed even if `accept_content` lacks it, because the primary encoding uses it, also
    in the announcements that release 0.6.0 has queued.
    """
    readable: set[str] = serialization.prepare_accept_content([*conf.accept_content, conf.result_serializer, "json"])
    return readable


def accepted_serializers(names: Iterable[str], accept: Iterable[str]) -> list[str]:
    types = serialization.prepare_accept_content(accept)
    return [name for name in dict.fromkeys(names) if serialization.registry.name_to_type.get(name) in types]


def serializer_of(celery: Any, signature: Mapping[str, Any]) -> str:
    task_serializer = getattr(celery.tasks.get(signature["task"]), "serializer", celery.conf.task_serializer)
    return str((signature.get("options") or {}).get("serializer") or task_serializer)


def from_json_text(text: str) -> EncodedValue:
    return _to_encoded_value("application/json", "utf-8", text)


def encode(value: object, serializer: str) -> EncodedValue:
    """Serialize a value with one of kombu's serializers. Raises EncodeError."""
    return _to_encoded_value(*serialization.dumps(value, serializer))


def _to_encoded_value(content_type: str, encoding: str, data: str | bytes) -> EncodedValue:
    data = data.encode() if isinstance(data, str) else data
    return {"type": content_type, "encoding": encoding, "value": b64encode(data).decode()}


def decode(encoded: Mapping[str, Any], conf: Any) -> object:
    """Undo `encode`. Raises kombu's errors."""
    data = b64decode(encoded["value"])
    if encoded["type"] == _TAGGED:
        return _remove_type_tags(json.loads(data))
    return serialization.loads(data, encoded["type"], encoded["encoding"], accept=_accepted_content_types(conf))


def _is_plain_json(value: object) -> bool:
    with suppress(RecursionError):
        if type(value) is dict:
            return all(type(key) is str and _is_plain_json(item) for key, item in value.items())
        if type(value) is list:
            return all(map(_is_plain_json, value))
    return type(value) in _SCALARS


def _add_type_tags(value: Any) -> object:
    """Turn each container into a list that begins with the name of its class, such as `["tuple", 1, 2]`.

    Raises TypeError for what would come back as something else, such as an enum or a named tuple.
    """
    value_type = type(value)
    if value_type in _SCALARS:
        return value
    if value_type is dict:
        return ["dict", *(_add_type_tags(item) for pair in value.items() for item in pair)]
    if value_type in _COLLECTIONS.values():
        return [value_type.__name__, *map(_add_type_tags, value)]
    # kombu's JSON preserves times, Decimal, UUID, bytes and registered types.
    if type(json.loads(json.dumps(value))) is not value_type:
        raise TypeError(value_type.__name__)
    return ["object", value]


def _remove_type_tags(tagged: Any) -> object:
    if type(tagged) is not list:
        return tagged
    tag, *members = tagged
    if tag == "object":
        return members[0]
    items = [_remove_type_tags(member) for member in members]
    if tag == "dict":
        return dict(zip(items[::2], items[1::2], strict=True))
    return _COLLECTIONS[tag](items)
