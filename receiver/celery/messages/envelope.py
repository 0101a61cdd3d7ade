"""Make a stored Celery message smaller: leave out the fields that have their default values, or compress it.

The size matters, because MySQL's binary log has about ten copies of each payload.

A field is only left out if Celery fills in the same value in `task.request` by itself. It does not for the headers
`stamps`, `timelimit` and `ignore_result`, or for the message's `properties`, so these always stay. Tasks that are
already queued rely on the defaults here, so they may never change.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import Any, Final, TypeAlias

from kombu.compression import compress

Message: TypeAlias = dict[str, Any]
"""A message as kombu gives it to a transport, with `headers`, `properties` and `body`, and with fields of our own."""

_DEFAULT_HEADERS: Final = {
    "eta": None,
    "expires": None,
    "group": None,
    "group_index": None,
    "parent_id": None,
    "replaced_task_nesting": 0,
    "retries": 0,
    "shadow": None,
    "stamped_headers": None,
}

DESCRIBING_HEADERS: Final = (
    "task",
    "id",
    "shadow",
    "retries",
    "eta",
    "expires",
    "stamps",
    "stamped_headers",
    "root_id",
    "parent_id",
    "group",
    "ignore_result",
)
"""The headers that the dashboard and workers must be able to read even if a message is large or encrypted."""
NO_STEPS_FIELD: Final = "no_steps"
"""The field by which an encrypted message says that no chain, link or chord follows it."""

# A body is the JSON list `[args, kwargs, steps]`. If there are no steps, Celery ends the body with _NULL_STEPS, and we
# store the shorter _EMPTY_STEPS instead.
_NULL_STEPS: Final = ', {"callbacks": null, "errbacks": null, "chain": null, "chord": null}]'
_EMPTY_STEPS: Final = ", {}]"


def without_defaults(message: Message) -> Message:
    headers = {
        name: value
        for name, value in message["headers"].items()
        if name not in _DEFAULT_HEADERS or value != _DEFAULT_HEADERS[name]
    }
    return _replace_steps(message, _NULL_STEPS, _EMPTY_STEPS) | {"headers": headers}


def with_defaults(message: Message) -> Message:
    """Return a stored message as Celery has sent it, with a copy of its headers."""
    return _replace_steps(message, _EMPTY_STEPS, _NULL_STEPS) | {"headers": _DEFAULT_HEADERS | message["headers"]}


def with_compression(message: Message) -> Message:
    """Return a message as Celery sends it with `compression="zlib"`."""
    is_binary = message["properties"]["body_encoding"] == "base64"
    # Leave a message alone if it is already compressed, or is text in another format than JSON. Decompression gives
    # bytes, and the decoder of such a format expects a str.
    if message["headers"].get("compression") or not (is_binary or message["content-type"] == "application/json"):
        return message
    body, method = compress(b64decode(message["body"]) if is_binary else message["body"], "zlib")
    return message | {
        "body": b64encode(body).decode(),
        "headers": message["headers"] | {"compression": method},
        "properties": message["properties"] | {"body_encoding": "base64"},
    }


def may_have_steps(message: Message) -> bool:
    """Whether a chain, a link or a chord can follow a stored message, judged without decoding its body."""
    return not (NO_STEPS_FIELD in message or str(message.get("body")).endswith(_EMPTY_STEPS))


def _replace_steps(message: Message, old: str, new: str) -> Message:
    """Change only the end of the text, so that no argument is decoded and encoded again."""
    if message["content-type"] == "application/json" and message["body"].endswith(old):
        return message | {"body": message["body"].removesuffix(old) + new}
    return message
