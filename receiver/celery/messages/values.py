"""Serialize the value that an announcement carries in its field `end`, and read it again.

Releases up to 0.14.0 have also announced the value of an `exactly_once` task. If its encoding could lose something, as
JSON does with a tuple, they have added a second one in the field `exact`. Such tasks can still be queued.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeAlias

from kombu import serialization
from kombu.exceptions import ContentDisallowed, DecodeError
from kombu.utils import json

from orbit.runtime.logs import get_logger

EncodedValue: TypeAlias = dict[str, Any]
"""A serialized value: its content `type`, its character `encoding`, and its data in base64 as `value`."""

EXACT_FIELD: Final = "exact"

_TAGGED: Final = "application/x-receiver-tagged-json"
"""JSON in which each container is a list that begins with the name of its class, such as `["tuple", 1, 2]`."""
_COLLECTIONS: Final = {collection.__name__: collection for collection in (list, tuple, set, frozenset)}

_log: Final = get_logger(__name__)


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
