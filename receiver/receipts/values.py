"""Serializes the keys and the return values of `once`. No I/O.

Later releases read old receipts, so forms may be added, but never changed.

A return value has one of three fates:

- It is *stored*. The first call then also returns the value as it is read back, so that all attempts see the same.
- It is *lost*: it can be written as JSON, but would come back changed. The call commits, and returns the original. Only
  a later attempt that needs the value gets an error.
- It is *refused*, for example because it has no JSON or is too large. `dump` raises, and the call is rolled back.

A stored value's *form* is JSON in ASCII, in which each list begins with a tag. `dump` writes the value in each of these
forms in turn, and takes the first from which the value can be read back:

| form                               | for                                                                            |
| ---------------------------------- | ------------------------------------------------------------------------------ |
| `["tuple", 1, ["Decimal", "9.9"]]` | plain values, each with the name of its class                                  |
| `["json", its JSON]`               | any other value, which is read as the function's return annotation says        |
| `["list", ["enum", ...], ...]`     | like the first, but with parts that are enums or records; see below            |
| `["lost", why]`                    | a value that would come back changed, so that only the first call can have it  |

*Plain* are JSON's own types, Python's collections, and the types in `_CODECS`. A *record* is an instance of a
dataclass, an attrs class, a Struct or a Pydantic model. In the third form, these parts are `["enum", module, class,
name]` and `["record", class or null, its JSON]`.

Two tags wrap another form: `["encrypted", ciphertext]`, and `["unset", tree, form]`. For that tree, see `unset`.

A reader fails on an unknown tag. The stored text cannot name code to run: a record's class must be in the annotation,
and an enum is only searched in the modules that are already imported, and in the annotation.
"""

from __future__ import annotations

import inspect
import json
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from types import UnionType
from typing import Any, Final, NamedTuple, Union, get_origin
from uuid import UUID

from orbit.protocol.json.decoding import Decoder
from orbit.protocol.json.hints import classes_in, is_model
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.usercode.exceptions import class_name
from orbit.sdk.usercode.results import Unfit, payload_of
from receiver.app.signatures import result_decoder, result_type
from receiver.encryption.cipher import decrypt, encrypt
from receiver.receipts.comparison import Change, as_base, changes, is_record, parts_of
from receiver.receipts.unset import mark_unset, unset_fields

VALUE_BYTES: Final = 1024 * 1024
"""The largest size of a value's JSON in UTF-8. Its stored form escapes that, and can be several times as long."""

_PYDANTIC_MASK: Final = "**********"
"""What Pydantic writes for a secret."""
_UNREADABLE: Final = "it cannot be read as the function's return annotation says"
_TOO_LARGE: Final = f"it has more than {VALUE_BYTES} bytes"

_MICROSECOND: Final = timedelta(microseconds=1)
_COLLECTIONS: Final = {cls.__name__: cls for cls in (list, tuple, set, frozenset)}
_CODECS: Final[dict[type, tuple[Callable[[Any], object], Callable[[Any], object]]]] = {
    bytes: (lambda value: b64encode(value).decode(), b64decode),
    Decimal: (str, Decimal),
    UUID: (str, UUID),
    datetime: (datetime.isoformat, datetime.fromisoformat),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (lambda value: value // _MICROSECOND, lambda count: count * _MICROSECOND),
}
_DECODERS: Final = {cls.__name__: decode for cls, (_, decode) in _CODECS.items()}


class Unreadable(ValueError):
    """A receipt cannot give its value back. The text says why, without any content."""


class Stored(NamedTuple):
    """A value's stored form in `text`, and in `value` what the first call returns."""

    text: str
    value: Any
    loss: str | None = None
    """Why a later attempt cannot have the value. Then `value` is the original."""


def key_text(key: object, used_by: str = "once") -> str:
    """Return the text of a key. Raises TypeError for one that could read differently in the next attempt.

    A retry gets its arguments through JSON, so 7 and "7" are one key, and so are a tuple and a list.
    """
    if isinstance(key, Enum):
        return key_text(key.value, used_by)
    if isinstance(key, tuple | list):
        return f"[{','.join(key_text(part, used_by) for part in key)}]"
    if isinstance(key, datetime) and key.tzinfo is not None:
        key = key.astimezone(UTC)
    if isinstance(key, date):
        return json.dumps(key.isoformat())
    if isinstance(key, str | int | UUID):
        return json.dumps(str(key))
    raise TypeError(
        f"{used_by}: key must be a str, an int, a UUID, a date, or a tuple of these, not {type(key).__name__}"
    )


def dump(value: object, function: Callable[..., object], *, is_encrypted: bool) -> Stored:
    """Serialize a return value of this function. Raises ValueError, which says why it is refused, but not the value."""
    stored = _serialize(value, _Reader(function))
    if is_encrypted and value is not None:
        return stored._replace(text=json.dumps(["encrypted", encrypt(stored.text.encode())]))
    return stored


def load(text: str, function: Callable[..., object]) -> Any:
    """Undo `dump` for a value of this function. Raises Unreadable, and what `decrypt` raises."""
    form = json.loads(text)
    if isinstance(form, list) and form[0] == "encrypted":
        return load(decrypt(form[1]).decode(), function)
    reader = _Reader(function)
    try:
        return reader.read(form)
    except Unreadable:
        # `dump` refuses such a value for a function with `-> None`. So the function has been changed since to return
        # nothing, and its callers no longer need the old value.
        if reader.returns_nothing:
            return None
        raise


def declared_class(function: Callable[..., object]) -> type | None:
    """Return the class that the function's return annotation names, if it names exactly one."""
    hint = _Reader(function).hint
    cls = get_origin(hint) or hint
    return cls if isinstance(cls, type) and cls not in (Any, object, Union, UnionType) else None


def difference_in_worker(value: object, function: Callable[..., object]) -> str | None:
    """Return the end of a sentence about what a worker would do to this value, or None if it would keep it."""
    reader = _Reader(function)
    try:
        stored = _serialize(value, reader)
    except ValueError as error:
        return f"refuse its return value, and roll the call back: {error}"
    if stored.loss is not None:
        return f"raise RuntimeError when a later attempt skips the call and uses its value: {stored.loss}"
    change = next(changes(value, stored.value, reader.hint), None)
    return None if change is None else f"convert its return value: {change.text}"


class _Reader:
    """Reads the values of one function. Its annotation is only resolved if a value needs it."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function
        self._decoders: dict[str | None, Decoder] = {}

    @cached_property
    def hint(self) -> Any:
        with suppress(InvalidConfiguration):
            return result_type(self._function)
        return Any

    @property
    def returns_nothing(self) -> bool:
        return self.hint in (None, type(None))

    @cached_property
    def classes(self) -> dict[str, type]:
        """The classes in the return annotation, by their names. Raises InvalidConfiguration."""
        return {cls.__qualname__: cls for cls in classes_in(result_type(self._function))}

    def read(self, form: Any) -> Any:
        """Return the value of a parsed form. Raises Unreadable."""
        match form:
            case ["lost", why]:
                raise Unreadable(why)
            case ["unset", tree, inner]:
                mark_unset(value := self.read(inner), tree)
                return value
        try:
            return self._untag(form)
        except Unreadable:
            raise
        except (InvalidConfiguration, ValueError, TypeError, KeyError):
            raise Unreadable(_UNREADABLE) from None  # the cause can show the value

    def _untag(self, form: Any) -> Any:
        if not isinstance(form, list):
            return form
        tag, *members = form
        if tag in _DECODERS:
            return _DECODERS[tag](members[0])
        if tag == "json":
            return result_decoder(self._function)(*members)
        if tag == "enum":
            return self._read_enum_member(*members)
        if tag == "record":
            return self._read_record(*members)
        items = [self._untag(member) for member in members]
        return dict(zip(items[::2], items[1::2], strict=True)) if tag == "dict" else _COLLECTIONS[tag](items)

    def _read_record(self, name: str | None, text: str) -> Any:
        # Without a class name, the record comes back as plain JSON data, and `exact` reads its fractions as Decimal.
        if name not in self._decoders:
            self._decoders[name] = Decoder(Any, exact=True) if name is None else Decoder(self.classes[name])
        return self._decoders[name].decode(text)

    def _read_enum_member(self, module: str, class_path: str, name: str) -> Enum:
        """Find an enum's member without importing anything: in its module, or else in the return annotation."""
        cls: Any = sys.modules.get(module)
        for step in class_path.split("."):
            cls = inspect.getattr_static(cls, step, None)
        if not issubclass(type(cls), type(Enum)):
            cls = next((candidate for candidate in classes_in(self.hint) if candidate.__qualname__ == class_path), None)
        if not issubclass(type(cls), type(Enum)) or name not in cls.__members__:
            raise Unreadable(f"the enum {class_path} cannot be found among the imported modules, or lacks the member")
        member: Enum = cls.__members__[name]
        return member


def _serialize(value: object, reader: _Reader) -> Stored:
    with suppress(TypeError, RecursionError):
        form = _tag(value, _refuse)
        if not _fits_size_limit(_compact_json(form, ensure_ascii=False)):
            raise ValueError(_TOO_LARGE)
        text = _compact_json(form)
        return Stored(text, reader.read(json.loads(text)))
    return _serialize_complex(value, reader)


def _serialize_complex(value: object, reader: _Reader) -> Stored:
    forms = _candidate_forms(value, reader)
    if reader.returns_nothing:  # the function says `-> None`, so its annotation cannot tell how to read this value
        raise ValueError(_UNREADABLE)
    parts = list(_written_parts(value))
    secret = next((part for part in parts if _is_secret(part)), None)
    # Pydantic writes a mask instead of a secret, which is then lost. But a model's own serializer can write the real
    # value, so this only counts if the mask is in the JSON.
    if secret is not None and _PYDANTIC_MASK in _compact_json(forms[0]):
        loss = f"its {class_name(secret)} is a secret, which is not stored"
    else:
        for form in forms:
            if isinstance(outcome := _check_round_trip(value, form, reader), Stored):
                return outcome
            loss = outcome.text
    # An object of SQLAlchemy's ORM is refused, instead of being stored as lost.
    if any(is_record(part) and hasattr(part, "_sa_instance_state") for part in parts):
        raise ValueError("it has an instance of a mapped class")
    return Stored(_compact_json(["lost", loss]), value, loss)


def _candidate_forms(value: object, reader: _Reader) -> list[object]:
    """Return the forms that a value which is not plain may be stored in. Raises ValueError if there is none."""
    forms: list[object] = []
    problem = _TOO_LARGE
    try:
        if _fits_size_limit(text := payload_of(value).decode()):
            forms.append(["json", text])
    except Unfit as error:
        problem = f"it is not JSON: {error.part}"
    with suppress(TypeError, ValueError, RecursionError, Unfit, InvalidConfiguration):
        form = _tag(value, lambda part: _tag_complex(part, reader))
        if _fits_size_limit(_compact_json(form, ensure_ascii=False)):
            forms.append(form)
    if not forms:
        raise ValueError(problem)
    return forms


def _check_round_trip(value: object, form: object, reader: _Reader) -> Stored | Change:
    try:
        loaded = reader.read(json.loads(_compact_json(form)))
        for change in changes(value, loaded, reader.hint):
            if not change.is_conversion:
                return change
    except Unreadable as error:
        return Change(str(error))
    except (ArithmeticError, AttributeError, RuntimeError, TypeError, ValueError):  # of the value's own code
        return Change("it cannot be compared with its stored form")
    if tree := unset_fields(value, loaded):
        mark_unset(loaded, tree)
        form = ["unset", tree, form]
    return Stored(_compact_json(form), loaded)


def _tag(value: Any, tag_other: Callable[[Any], object]) -> object:
    """Return the tagged form of a value.

    A subclass of dict, list, str or int, such as Counter, becomes its base.
    """
    cls = type(value)
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, dict):
        return ["dict", *(_tag(part, tag_other) for pair in value.items() for part in pair)]
    if isinstance(value, list):
        return ["list", *(_tag(item, tag_other) for item in value)]
    if cls in _COLLECTIONS.values():
        return [cls.__name__, *(_tag(item, tag_other) for item in value)]
    if cls in _CODECS:
        return [cls.__name__, _CODECS[cls][0](value)]
    return tag_other(value)


def _refuse(value: object) -> object:
    raise TypeError(class_name(value))


def _tag_complex(value: Any, reader: _Reader) -> object:
    """Tag one part that is not plain, such as an enum or a record, so that the other parts keep their exact types."""
    cls = type(value)
    if isinstance(value, Enum):
        return ["enum", cls.__module__, cls.__qualname__, value.name]
    if not is_record(value) and (base := as_base(value)) is not value:
        return _tag(base, lambda part: _tag_complex(part, reader))
    names = [base.__qualname__ for base in cls.__mro__[:-1] if reader.classes.get(base.__qualname__) is base]
    return ["record", names[0] if names else None, payload_of(value).decode()]


def _written_parts(value: Any) -> Iterator[object]:
    yield value
    fields = type(value).model_fields if is_model(type(value)) else {}
    for key, part in parts_of(value if is_record(value) else as_base(value)).items():
        if key not in fields or not fields[key].exclude:
            yield from _written_parts(part)


def _is_secret(value: Any) -> bool:
    return hasattr(type(value), "get_secret_value") and value.get_secret_value() not in ("", b"")


def _compact_json(form: object, *, ensure_ascii: bool = True) -> str:
    return json.dumps(form, separators=(",", ":"), ensure_ascii=ensure_ascii)


def _fits_size_limit(text: str) -> bool:
    return len(text.encode(errors="surrogatepass")) <= VALUE_BYTES
