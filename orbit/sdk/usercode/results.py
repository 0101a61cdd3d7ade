"""Write a payload, or what a handler returned, as JSON. Nothing is changed silently: what has no JSON is refused.

msgspec writes most values. `standins` gives it those of other classes, Pydantic writes its models, and `amend` corrects
the outcome. msgspec refuses the keys True, False and None, which `json.dumps` writes as "true", "false" and "null".
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec

from orbit.protocol.json import strict
from orbit.protocol.json.hints import fields_of, is_model
from orbit.protocol.limits import Limits
from orbit.protocol.result import RESULT_BYTES_MAX, RESULT_DEPTH_MAX, check_numbers, result_text
from orbit.sdk.usercode.amend import amended
from orbit.sdk.usercode.exceptions import class_name
from orbit.sdk.usercode.standins import plain

_CONVERTED_KEY: Final = re.compile(rb'"(?:true|false|null)":')
_KEY_SHOWN_MAX: Final = 64


class Unfit(Exception):
    """A value has no JSON, or cannot be a result. `part` says which part, by class and path, without content."""

    def __init__(self, part: str) -> None:
        super().__init__(part)
        self.part = part


class TooLarge(Exception):
    """A value has more JSON than a result may have."""


def payload_of(value: object, *, name_keys: bool = False) -> bytes:
    """Return the JSON of a payload. Raises only Unfit.

    Keys of a dict can be data, so `name_keys` is only for an error that reaches neither our logs nor Orbit.
    """
    with suppress(BaseException):  # the user's object can run any code while it is read
        return _json(value)
    raise Unfit(_unfit_part(value, _json, name_keys=name_keys))


def text_of(value: object, limits: Limits) -> str | None:
    """Return the canonical JSON of a result, or None for None. Raises only Unfit and TooLarge."""
    if value is None:
        return None
    try:
        data = _encoded(value)
        if len(data) <= RESULT_BYTES_MAX:
            return _checked(amended(value, data), limits)
    except BaseException:  # noqa: BLE001 - the user's object can run any code while it is read
        data = None
    # Raised here, because the exceptions above contain the value.
    if data is not None:
        raise TooLarge
    raise Unfit(_unfit_part(value, lambda part: part is None or _checked(_json(part), limits)))


def _json(value: object) -> bytes:
    data = written(value)
    if _CONVERTED_KEY.search(data):
        # True and "true" have become the same key, if a dict has both. The strict parser refuses that.
        strict.parse(data, max_bytes=len(data))
    return data


def written(value: object) -> bytes:
    """Return the JSON of a value without the check of its keys. Raises TypeError, ValueError and others."""
    return amended(value, _encoded(value))


def size_of(value: object) -> int:
    """Return about how many bytes the JSON of a value has, or 0 if it has none. It needs no more memory than that."""
    with suppress(BaseException):  # `payload_of` says what is wrong
        return len(_encoded(value))
    return 0


def _encoded(value: object) -> bytes:
    return msgspec.json.encode(value, enc_hook=_writable)


def _checked(data: bytes, limits: Limits) -> str:
    text = result_text(data)
    # Orbit would refuse the whole report because of a number that is too long.
    check_numbers(text, limits)
    return text


def _writable(value: Any) -> object:
    """Convert what msgspec cannot write itself."""
    if value is None or type(value) is bool:
        return msgspec.json.encode(value).decode()  # msgspec only asks for these as keys
    if is_model(type(value)):
        # `round_trip` leaves out computed fields, which a model may refuse as its input.
        return msgspec.Raw(value.model_dump_json(by_alias=True, round_trip=True).encode())
    if (meant := plain(value)) is value:
        raise TypeError
    return meant


def _unfit_part(value: object, check: Callable[[object], object], *, name_keys: bool = False) -> str:
    """Find the smallest part of a value for which `check` raises an exception."""
    path = "$"
    # StopIteration means that all parts fit. After any other exception, they cannot even be read.
    with suppress(BaseException):
        for _ in range(RESULT_DEPTH_MAX + 1):
            step, value = next((step, part) for step, part in _parts(value, name_keys) if not _fits(part, check))
            path += step
    with suppress(BaseException):
        if isinstance(value, dict):
            key = next(key for key in value if not _fits({key: 0}, _json))
            return f"{class_name(key)} as a key at {path}"
    return f"{class_name(value)} at {path}"


def _fits(part: object, check: Callable[[object], object]) -> bool:
    try:
        check(part)
    except BaseException:  # noqa: BLE001 - see above
        return False
    return True


def step_to(number: int, key: object) -> str:
    """Return the step to a member of a dict: its key if that is a short text, or else its number."""
    if not isinstance(key, str) or len(name := str.__str__(key)) > _KEY_SHOWN_MAX:
        return f"[member {number}]"
    return f".{name}" if name.isidentifier() else f"[{json.dumps(name, ensure_ascii=not name.isprintable())}]"


def _parts(value: Any, name_keys: bool) -> Iterable[tuple[str, object]]:
    """Return the parts of a value with their steps in its path."""
    kind = type(value)
    if issubclass(kind, dict):
        return [
            (step_to(number, key if name_keys else None), part) for number, (key, part) in enumerate(value.items(), 1)
        ]
    if issubclass(kind, list | tuple | set | frozenset):
        return [(f"[{number}]", part) for number, part in enumerate(value)]
    return [(f".{name}", getattr(value, name)) for name in fields_of(kind) or ()]
