"""Format numbers, times and ages so that they can be read at a glance. No I/O."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from orbit.page.tracebacks import split_traceback
from orbit.protocol.celery import has_end, has_message, status_of, without_end
from orbit.runtime.advice import as_typed

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_UNITS: Final = (("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1))
_SIZES: Final = ("bytes", "KiB", "MiB", "GiB", "TiB")
# Not the joiners U+200C and U+200D, which are part of Persian words and of emoji.
_INVISIBLE: Final = re.compile(
    r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\xad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ud800-\udfff\ufeff]"
)
_LAYOUT: Final = str.maketrans({"\n": r"\n", "\r": r"\r", "\t": r"\t"})


def span(seconds: float) -> str:
    """Write a duration with its two largest units: `3 h 5 min`. Below a minute, there is one: `0.12 s`, `45 s`."""
    if seconds < 10:
        return f"{max(0.0, seconds):.2g} s" if seconds >= 0.01 else "0 s"
    rest = int(seconds)
    parts = []
    for unit, length in _UNITS:
        count, rest = divmod(rest, length)
        if count:
            parts.append(f"{count} {unit}")
        if parts and (len(parts) == 2 or unit == "min"):
            break
    return " ".join(parts)


def moment(at: datetime) -> str:
    """Write a time in UTC without its year: `12-31 23:59:59`."""
    return (at if at.tzinfo is None else at.astimezone(UTC)).strftime("%m-%d %H:%M:%S")


def size(count: int) -> str:
    """Write a number of bytes in the unit that fits: `1.5 MiB`."""
    amount, unit = float(count), 0
    while amount >= 1024 and unit < len(_SIZES) - 1:
        amount, unit = amount / 1024, unit + 1
    return f"{amount:,.0f} {_SIZES[unit]}" if unit == 0 or amount >= 10 else f"{amount:.1f} {_SIZES[unit]}"


def number(count: int, most: int | None = None) -> str:
    """Write a number with commas. If counting ended at `most`, say so: `10,000+`."""
    return f"{count:,}+" if most is not None and count >= most else f"{count:,}"


def short(identifier: str) -> str:
    """Return the end of an id, to recognise it in a list: `…f68923c8`.

    Ids begin with the time, so those of one minute have the same first digits. The last ones are random.
    """
    return f"…{identifier[-8:]}"


def state(name: str) -> str:
    """Write a state such as NEEDS_REVIEW in small letters with spaces."""
    return name.lower().replace("_", " ")


def escape_invisible(text: str) -> str:
    """Write the control characters of a whole page as JSON escapes, so a copied document keeps its meaning.

    Isolating an element is not enough: a control of direction in one string of a result would still reverse the members
    after it. Line ends and tabs stay, because they are also the page's own; see `escape_layout`.
    """
    return _INVISIBLE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def escape_layout(value: object) -> object:
    """Write the line ends and tabs of a template's value as escapes. With the filter `e`, a document keeps them."""
    return value.translate(_LAYOUT) if isinstance(value, str) and not hasattr(value, "__html__") else value


FILTERS: Final[Mapping[str, Callable[..., Any]]] = {
    "as_typed": as_typed,
    "has_end": has_end,
    "has_message": has_message,
    "moment": moment,
    "number": number,
    "short": short,
    "size": size,
    "span": span,
    "split_traceback": split_traceback,
    "state": state,
    "status": status_of,
    "time": datetime.fromisoformat,
    "without_end": without_end,
}
"""All of them for templates, by their names."""
