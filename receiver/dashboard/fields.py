"""The conditions of a list as the fields of a link or a form, and back. No I/O."""

from __future__ import annotations

from datetime import datetime, timedelta
from enum import StrEnum
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import urlencode

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import format_time, parse_time
from receiver.observe.tasks.lists import Filter
from receiver.observe.tasks.state import Place, State

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.observe.tasks.lists import Positions

WINDOWS: Final = {"hour": timedelta(hours=1), "day": timedelta(days=1), "week": timedelta(weeks=1)}
"""Values of `since`, which can also be a time."""
CONDITIONS: Final = ("state", "name", "queue", "cause", "flows", "place", "since", "until")
_TEXT_MOST: Final = 2000

E = TypeVar("E", bound=StrEnum)


def conditions_in(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the fields that are conditions of a list."""
    return {name: fields[name] for name in CONDITIONS if fields.get(name)}


def filter_in(fields: Mapping[str, str], now: datetime) -> Filter:
    """Raises InvalidValue."""
    since, until = fields.get("since"), fields.get("until")
    return Filter(
        state=choice_in(fields, "state", State),
        place=choice_in(fields, "place", Place),
        name=text_in(fields, "name").strip(),
        queue=text_in(fields, "queue"),
        cause=text_in(fields, "cause"),
        flows={"only": True, "no": False}.get(fields.get("flows", "")),
        since=now - WINDOWS[since] if since in WINDOWS else parse_time(since, "since") if since else None,
        until=parse_time(until, "until") if until else None,
    )


def choice_in(fields: Mapping[str, str], name: str, kind: type[E]) -> E | None:
    """Return the member that a field names, or None if it is empty. Raises InvalidValue."""
    try:
        return kind(fields[name]) if fields.get(name) else None
    except ValueError:
        raise InvalidValue(name, f"must be one of {', '.join(kind)}") from None


def text_in(fields: Mapping[str, str], name: str) -> str:
    """Raises InvalidValue."""
    text = fields.get(name, "")
    if len(text) > _TEXT_MOST or "\0" in text:
        raise InvalidValue(name, f"must be a text of at most {_TEXT_MOST} characters")
    return text


def count_in(fields: Mapping[str, str], name: str) -> int:
    """Return a number that a page has passed on to the next, or 0."""
    text = fields.get(name, "")
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 10 else 0


def positions_in(fields: Mapping[str, str]) -> Positions | None:
    """Return where a list goes on, or None for its beginning. Raises InvalidValue."""
    try:
        return msgspec.json.decode(fields["from"], type=dict[str, str]) if fields.get("from") else None
    except msgspec.MsgspecError:
        raise InvalidValue("from", "must be the position of an earlier page") from None


def field_of(positions: Positions) -> str:
    """Return the value of `from`."""
    return msgspec.json.encode(positions).decode()


def link(page: str, *given: Mapping[str, object], **more: object) -> str:
    """Return a relative link. Empty fields are left out."""
    merged = {name: value for one in (*given, more) for name, value in one.items()}
    fields = {name: format_time(one) if isinstance(one, datetime) else one for name, one in merged.items() if one}
    return f"{page or './'}?{urlencode(fields, errors='backslashreplace')}" if fields else page or "./"
