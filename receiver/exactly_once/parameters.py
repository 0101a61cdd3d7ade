"""Writes the parameters of `tx` that a driver would get wrong: lists for `IN (:ids)`, and times with a zone. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from receiver.core.handler.sql.timestamps import add_marker
from receiver.core.handler.sql.values import EMPTY_LIST_SQL, ExpandedList

_PLACEHOLDER: Final = re.compile(r"%%|%(?:\((?P<name>[^)]*)\))?s")


def needs_expansion(parameters: Any) -> bool:
    values = parameters.values() if isinstance(parameters, Mapping) else parameters or ()
    return any(isinstance(value, ExpandedList) or _has_zone(value) for value in values)


def expand(statement: str, parameters: Any) -> tuple[str, Any]:
    """Return a driver's statement and parameters, with a placeholder for each item of an `ExpandedList`.

    A time with a zone becomes a literal with the marker of `receiver.core.handler.sql.timestamps`.
    """
    if not needs_expansion(parameters):
        return statement, parameters
    positional = iter(parameters)
    values: list[object] = []

    def bind(value: Any) -> str:
        if isinstance(value, ExpandedList):
            return ", ".join(map(bind, value.values)) or EMPTY_LIST_SQL
        if _has_zone(value):
            return add_marker(f"'{value.replace(tzinfo=None)}'", value)
        values.append(value)
        return "%s"

    def replace(match: re.Match[str]) -> str:
        if match[0] == "%%":
            return match[0]
        return bind(parameters[match["name"]] if match["name"] else next(positional))

    return _PLACEHOLDER.sub(replace, statement), tuple(values)


def _has_zone(value: object) -> bool:
    return isinstance(value, datetime) and value.utcoffset() is not None
