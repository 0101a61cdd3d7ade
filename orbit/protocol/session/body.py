"""The base of all bodies. A body is declared once, as a dataclass, and its fields say how it is read and written.

    class Capacity(Body):
        sequence: Annotated[int, COUNTER]
        set_bytes: Annotated[int, integer(0, COUNT_MAX)] = 0

A field without a default is required. One with a default can be absent but not null, and is left out while it has that
value. A `bool`, a `datetime`, a `Secret`, an enum and another body need no annotation.

These are not msgspec structs like the HTTP bodies, because their fields have other types than the wire has. msgspec
cannot write an int as a string, a time without trailing zeros, or one object's members among those of another.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import MISSING, Field, fields
from datetime import datetime
from enum import StrEnum
from functools import cache, partial
from types import UnionType
from typing import Annotated, Any, Final, NamedTuple, Self, get_args, get_origin, get_type_hints

from orbit.protocol.json.members import read_flag, read_list, read_object, read_text, read_word
from orbit.protocol.json.strict import as_int
from orbit.protocol.json.values import Secret, format_time, parse_counter, parse_id, parse_key, parse_name, parse_time
from orbit.protocol.session.frame import parse_code
from orbit.protocol.trace import MEMBERS, TraceContext


class Body:
    """A frame's body, or an object in it."""

    __slots__ = ()

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue. Unknown members are refused unless `lenient` is true."""
        parsed: Self = _layout(cls, lenient).parse(body, path)
        return parsed

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire, also with secrets, payloads and results."""
        return _layout(type(self), False).write(self)

    def _check(self, path: str) -> None:
        """Check the rules about several members, after `parse` has read each. Raises InvalidValue."""


class Member(NamedTuple):
    """A field is one member. `read(value, path)` raises InvalidValue. Without `write`, it is sent as it is."""

    read: Callable[[Any, str], Any]
    write: Callable[[Any], Any] | None = None


class Members(NamedTuple):
    """A field is spread over several members. `read(members, path)` gets the whole object, and `write` returns them."""

    read: Callable[[dict[str, Any], str], Any]
    write: Callable[[Any], dict[str, Any]]
    optional: frozenset[str]
    required: frozenset[str] = frozenset()


class Items(NamedTuple):
    """A tuple is a list of `least` to `most` items."""

    least: int
    most: int


def integer(least: int, most: int) -> Member:
    """A number in plain digits."""
    return Member(lambda value, path: as_int(value, path, least, most))


def text(least: int, most: int) -> Member:
    """Any text with so many characters."""
    return Member(partial(read_text, least=least, most=most))


ID: Final = Member(parse_id)
NAME: Final = Member(parse_name)
HANDLER: Final = Member(lambda value, path: parse_name(value, path, max_length=128))
KEY: Final = Member(parse_key)
CODE: Final = Member(parse_code, str)
COUNTER: Final = Member(parse_counter, str)
TRACE: Final = Members(TraceContext.of_members, TraceContext.to_members, MEMBERS)
INLINE: Final = "inline"
"""Marks a body whose members are among those of the body that has it."""
REQUIRED: Final = "required"
"""Marks a field whose default is only for the constructor."""

_OF_TYPE: Final = {
    Any: Member(lambda value, _path: value),
    bool: Member(read_flag),
    datetime: Member(parse_time, format_time),
    Secret: Member(Secret.parse, Secret.reveal),
}


class _Layout:
    """The members of one class, worked out once from its fields."""

    def __init__(self, kind: Any, lenient: bool) -> None:
        self.required: frozenset[str] = frozenset()
        self.optional: frozenset[str] = frozenset()
        self._kind = kind
        self._lenient = lenient
        self._readers: list[tuple[str, str, Callable[[Any, str], Any]]] = []
        self._always: list[tuple[str, Callable[[Any], Any] | None]] = []
        self._if_set: list[tuple[str, Any, Callable[[Any], Any] | None]] = []
        self._spread: list[tuple[str, Members]] = []
        hints = get_type_hints(kind, include_extras=True)
        for field in fields(kind):
            if field.init:
                self._add(field, hints[field.name])

    def _add(self, field: Field[Any], hint: Any) -> None:
        name, form = field.name, _form(hint, self._lenient)
        if isinstance(form, Members):
            self.required |= form.required
            self.optional |= form.optional
            self._spread.append((name, form))
            return
        self._readers.append((name, f".{name}", form.read))
        if (field.default is MISSING and field.default_factory is MISSING) or REQUIRED in get_args(hint):
            self.required |= {name}
            self._always.append((name, form.write))
        else:
            self.optional |= {name}
            self._if_set.append((name, field.default, bool if field.default is False else form.write))

    def parse(self, body: object, path: str) -> Any:
        return self.read(read_object(body, path, self.required, self.optional, lenient=self._lenient), path)

    def read(self, members: dict[str, Any], path: str) -> Any:
        values = {}
        for name, suffix, read in self._readers:
            if name in members:
                values[name] = read(members[name], path + suffix)
        for name, form in self._spread:
            values[name] = form.read(members, path)
        body = self._kind(**values)
        body._check(path)  # noqa: SLF001 - hidden from users only
        return body

    def write(self, body: Body) -> dict[str, Any]:
        members = {}
        for name, write in self._always:
            members[name] = getattr(body, name) if write is None else write(getattr(body, name))
        for name, default, write in self._if_set:
            value = getattr(body, name)
            # A default other than None is false, 0 or empty.
            if value is not None and (default is None or value):
                members[name] = value if write is None else write(value)
        for name, form in self._spread:
            if (value := getattr(body, name)) is not None:
                members |= form.write(value)
        return members


_layout: Final[Callable[[Any, bool], _Layout]] = cache(_Layout)


def _form(hint: Any, lenient: bool) -> Member | Members:
    """Return how a field with this annotation appears on the wire."""
    kind, mark = get_args(hint)[:2] if get_origin(hint) is Annotated else (hint, None)
    if isinstance(kind, UnionType):
        kind, _none = get_args(kind)
    if isinstance(mark, Member | Members):
        return mark
    if isinstance(mark, Items):
        item = _form(get_args(kind)[0], lenient)
        assert isinstance(item, Member), "an item cannot be spread"
        return _list(item, mark)
    if kind in _OF_TYPE:
        return _OF_TYPE[kind]
    if issubclass(kind, StrEnum):
        return Member(partial(read_word, kind), str)
    inner = _layout(kind, lenient)
    if mark == INLINE:
        return Members(inner.read, inner.write, inner.optional, inner.required)
    return Member(inner.parse, inner.write)


def _list(item: Member, items: Items) -> Member:
    write = item.write
    return Member(
        lambda value, path: read_list(value, path, item.read, least=items.least, most=items.most),
        list if write is None else lambda values: list(map(write, values)),
    )
