"""Parse the fields of a dashboard request (its query string and form), and build links with such fields. No I/O.

Most fields are the *conditions* that filter a list of tasks.

A list merges several sources, so the field `from` has one cursor for each, which says where the next page continues.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from enum import StrEnum
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import urlencode

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import format_time, parse_time
from receiver.tracking.lists import TaskFilter
from receiver.tracking.state import DisplayState, Location

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.tracking.lists import Cursors

TIME_WINDOWS: Final = {"hour": timedelta(hours=1), "day": timedelta(days=1), "week": timedelta(weeks=1)}
"""Values of `since`, which can also be a time."""
CONDITION_FIELDS: Final = ("state", "name", "queue", "cause", "flows", "place", "urgent", "since", "until")
_ONLY_OR_NO: Final = {"only": True, "no": False}
_MAX_TEXT_LENGTH: Final = 2000

E = TypeVar("E", bound=StrEnum)


def pick_conditions(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the fields that are conditions of a list."""
    return {name: fields[name] for name in CONDITION_FIELDS if fields.get(name)}


def parse_filter(fields: Mapping[str, str], now: datetime) -> TaskFilter:
    """Return the filter that the fields describe. Raises InvalidValue."""
    until = fields.get("until")
    return TaskFilter(
        state=parse_choice(fields, "state", DisplayState),
        place=parse_choice(fields, "place", Location),
        name=parse_text(fields, "name").strip(),
        queue=parse_text(fields, "queue"),
        cause=parse_text(fields, "cause"),
        flows=_ONLY_OR_NO.get(fields.get("flows", "")),
        is_urgent=_ONLY_OR_NO.get(fields.get("urgent", "")),
        since=_parse_since(fields.get("since"), now),
        until=parse_time(until, "until") if until else None,
    )


def _parse_since(text: str | None, now: datetime) -> datetime | None:
    if not text:
        return None
    return now - TIME_WINDOWS[text] if text in TIME_WINDOWS else parse_time(text, "since")


def parse_choice(fields: Mapping[str, str], name: str, choices: type[E]) -> E | None:
    """Return the member that a field names, or None if it is empty. Raises InvalidValue."""
    try:
        return choices(fields[name]) if fields.get(name) else None
    except ValueError:
        raise InvalidValue(name, f"must be one of {', '.join(choices)}") from None


def parse_text(fields: Mapping[str, str], name: str) -> str:
    """Return a field's text, or an empty string if it is missing. Raises InvalidValue."""
    text = fields.get(name, "")
    if len(text) > _MAX_TEXT_LENGTH or "\0" in text:
        raise InvalidValue(name, f"must be a text of at most {_MAX_TEXT_LENGTH} characters")
    return text


def parse_count(fields: Mapping[str, str], name: str) -> int:
    """Return a number that one request has passed on to the next, such as how many tasks it has changed, or 0."""
    text = fields.get(name, "")
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 10 else 0


def parse_cursors(fields: Mapping[str, str]) -> Cursors | None:
    """Return the cursors in the field `from`, or None for a list's first page. Raises InvalidValue."""
    try:
        return msgspec.json.decode(fields["from"], type=dict[str, str]) if fields.get("from") else None
    except msgspec.MsgspecError:
        raise InvalidValue("from", "must be the position of an earlier page") from None


def parse_reasons(fields: Mapping[str, str]) -> dict[str, str]:
    """Return why the earlier requests of a bulk change have left tasks alone, by their refs. Raises InvalidValue."""
    try:
        return msgspec.json.decode(fields.get("reasons") or "{}", type=dict[str, str])
    except msgspec.MsgspecError:
        raise InvalidValue("reasons", "must be those of an earlier request") from None


def format_cursors(cursors: Cursors) -> str:
    """Return the value of the field `from` for these cursors."""
    return msgspec.json.encode(cursors).decode()


def link(page: str, *field_sets: Mapping[str, object], **extra_fields: object) -> str:
    """Return a relative link to the page with this name, or with "" to the overview. Empty fields are left out."""
    merged: dict[str, object] = {}
    for field_set in (*field_sets, extra_fields):
        merged.update(field_set)
    fields = {
        name: format_time(value) if isinstance(value, datetime) else value for name, value in merged.items() if value
    }
    path = page or "./"
    return f"{path}?{urlencode(fields, errors='backslashreplace')}" if fields else path
