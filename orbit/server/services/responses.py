"""Turn rows into responses, and lists of them into pages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from functools import cache
from itertools import accumulate
from typing import Any, TypeVar

from msgspec import UNSET, Raw, Struct, UnsetType, inspect

from orbit.protocol.json.values import format_time

S = TypeVar("S", bound=Struct)
T = TypeVar("T")


def named(columns: Sequence[str], rows: Iterable[tuple[Any, ...]]) -> list[dict[str, Any]]:
    """Give the values of rows the names of their columns."""
    return [dict(zip(columns, row, strict=True)) for row in rows]


def shown(kind: type[S], row: Mapping[str, Any], **given: Any) -> S:
    """Fill each member that is not `given` from the column of its name. NULL leaves a member at its default."""
    for name, convert in _members(kind):
        if name not in given and (value := row[name]) is not None:
            given[name] = convert(value)
    return kind(**given)


def page_of(found: list[T], limit: int, position: Callable[[T], str]) -> tuple[list[T], str | UnsetType]:
    """Return a page and its `next`. The query must have asked for one more than `limit`."""
    return found[:limit], position(found[limit - 1]) if len(found) > limit else UNSET


def fitting(sizes: Iterable[int], most: int) -> int:
    """Return how many of the first sizes fit into `most`, but at least one, so that a client gets on."""
    return max(1, sum(total <= most for total in accumulate(sizes)))


@cache
def _members(kind: type[Struct]) -> list[tuple[str, Callable[[Any], Any]]]:
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType)
    return [(field.name, _converter(field.type)) for field in info.fields]


def _converter(kind: inspect.Type) -> Callable[[Any], Any]:
    match kind:
        case inspect.StrType():
            return lambda value: format_time(value) if isinstance(value, datetime) else str(value)
        case inspect.EnumType():
            return kind.cls
        case inspect.BoolType():
            return bool
        case inspect.RawType():
            return lambda text: Raw(text.encode())
        case _:
            return lambda value: value
