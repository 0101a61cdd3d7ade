"""Read values as people type them, and explain mistakes. On the wire, each value has only one form: see `values`."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime
from typing import Final

from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.json.values import format_time, parse_id, parse_time

_HINTS: Final = (
    (re.compile(r"//|/\*|#"), "JSON has no comments"),
    (re.compile("['\u2018\u201c\u201d\u201e]"), 'JSON needs straight double quotes (")'),
    (re.compile("```"), "remove the Markdown fence"),
    (re.compile("True|False|None|NaN|Infinity"), "JSON only has the words true, false and null"),
    (re.compile("[\u00a0\u200b\ufeff\x00\x1a]"), "there is an invisible character"),
    (re.compile("[A-Za-z_]+[,;:=\t]"), "this must be JSON, not CSV or YAML, with texts in double quotes"),
)


def typed_id(text: str, path: str) -> str:
    """Read an id, also in upper case, between blanks or with the hyphens of a UUID. Raises InvalidValue."""
    try:
        return parse_id(str(text).strip().lower().replace("-", ""), path)
    except InvalidValue:
        raise InvalidValue(path, "must be 32 hexadecimal digits") from None


def typed_time(text: str, path: str) -> str:
    """Return an ISO 8601 time with any offset in its form on the wire. Raises InvalidValue."""
    with suppress(InvalidValue):
        parse_time(text, path)
        return text  # a repeated submission must have the same text
    try:
        moment = datetime.fromisoformat(re.sub(r" ?(UTC|GMT)$", "Z", str(text).strip().upper()))
        if moment.tzinfo is not None:
            return format_time(moment)
    except (ValueError, OverflowError):
        raise InvalidValue(path, "must be a time such as 2026-01-31T08:15:00Z or 2026-01-31 16:15+08:00") from None
    raise InvalidValue(path, "has no time zone; write a time such as 2026-01-31T08:15:00Z or 2026-01-31 16:15+08:00")


def located(error: InvalidJSON, data: bytes, first_line: int = 1) -> str:
    """Say what is wrong with a document, with line and column. Quotes none of it."""
    if not data.strip():
        return "it is empty"
    before, after = (part.decode(errors="replace") for part in (data[: error.offset], data[error.offset :]))
    reason = error.reason + next((f"; {hint}" for start, hint in _HINTS if start.match(after)), "")
    if after.startswith(("]", "}")) and before.rstrip().endswith(","):
        before, reason = before.rstrip()[:-1], "a comma before a closing bracket; remove it"
    elif not after.strip():
        reason += "; the text ends too early"
    line, column = first_line + before.count("\n"), len(before) - before.rfind("\n")
    return f"line {line}, column {column}: {reason}"
