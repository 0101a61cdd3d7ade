"""Turn a subclass or a stand-in of a plain value into that value, because msgspec only writes the exact classes."""

from __future__ import annotations

import operator
from collections import UserList, UserString, deque
from collections.abc import Callable, Mapping
from decimal import Decimal
from types import MappingProxyType
from typing import Any, Final
from uuid import UUID

from orbit.protocol.json.hints import time_class

# A subclass is read without running its code: `str()` of a member of a `(str, Enum)`, for example, is its name.
_SUBCLASSES: Final[Mapping[type, Callable[[Any], object]]] = MappingProxyType(
    {float: float.__float__, int: int.__int__, str: str.__str__, bytes: bytes.__bytes__, Decimal: Decimal}
)
# `isinstance` also believes a proxy, such as Django's SimpleLazyObject. Not every proxy has every operator.
_STAND_INS: Final[tuple[tuple[Any, Callable[[Any], object]], ...]] = (
    (bool, bool),
    (int | float, operator.attrgetter("real")),
    (str, lambda value: value[:]),
    (UserString, str),
    (Decimal, lambda value: Decimal(str(value))),
    (UUID, lambda value: UUID(int=value.int)),
    (Mapping, lambda value: dict(value.items())),
    (list | tuple | UserList | deque, list),
    (set | frozenset, frozenset),
)
_OF_DATE: Final = ("year", "month", "day")
_OF_TIME: Final = ("hour", "minute", "second", "microsecond", "tzinfo", "fold")
_TIME_FIELDS: Final = MappingProxyType({"date": _OF_DATE, "time": _OF_TIME, "datetime": _OF_DATE + _OF_TIME})


def plain(value: Any) -> Any:
    """Return the value that an object stands for, or else the object itself. It can run any code of the object."""
    kind = type(value)
    for base, convert in _SUBCLASSES.items():
        if issubclass(kind, base):
            return value if kind in (base, bool) else convert(value)
    if issubclass(kind, dict | list | tuple | set | frozenset | UUID):
        return value
    if _is_lazy(kind):
        return plain(value._proxy____cast())  # noqa: SLF001 - `str()` would also make a text of a lazy number
    if (real := time_class(value.__class__)) is not None:
        return value if kind is real else _time(real, value)
    for base, convert in _STAND_INS:
        if isinstance(value, base):
            return convert(value)
    return operator.index(value) if hasattr(kind, "__index__") else value  # such as the integers of numpy


def may_be_plain(kind: type) -> bool:
    """Whether `plain` converts the instances of a class, or need not."""
    bases = (*_SUBCLASSES, *(base for base, _ in _STAND_INS))
    return issubclass(kind, bases) or _is_lazy(kind) or time_class(kind) is not None or hasattr(kind, "__index__")


def _is_lazy(kind: type) -> bool:
    return any((base.__module__, base.__name__) == ("django.utils.functional", "Promise") for base in kind.__mro__)


def _time(real: Any, value: Any) -> object:
    if real.__name__ == "timedelta":
        made = real.__add__(real(), value)
    elif real.__name__ in _TIME_FIELDS:
        made = real(**{name: getattr(value, name) for name in _TIME_FIELDS[real.__name__]})
    else:
        return value
    # The times of pandas can have more digits, which would be lost.
    return value if getattr(value, "nanosecond", 0) or getattr(value, "nanoseconds", 0) else made
