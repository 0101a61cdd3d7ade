"""Turns a statement with a list of parameters into as few statements as leave the same rows. No I/O.

The drivers' `executemany` also joins the rows of an INSERT, but never formats what follows them. In an ON DUPLICATE KEY
UPDATE, a parameter then raises an error, and `%%` reaches MySQL as two percent signs.

A *template* is SQL in the drivers' style, with `%s` or `%(name)s` for a parameter and `%%` for a percent sign.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

_PLACEHOLDER: Final = r"%(?:\([^()]+\))?s"
_INSERT: Final = re.compile(
    rf"""
    \s* (?:INSERT|REPLACE)\b [^=]*? \bVALUES? \s*
    (?P<row> \( \s* {_PLACEHOLDER} \s* (?: , \s* {_PLACEHOLDER} \s* )* \) ) \s*
    (?: AS \s+ [\w?]+ \s* (?: \( [^()]* \) \s* )? )?
    (?: ON \s+ DUPLICATE \b .* | ; \s* )?
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
_PER_STATEMENT: Final = re.compile(
    r"@|\b(?:SELECT|TABLE)\b|\b(?:LAST_INSERT_ID|ROW_COUNT|RAND)\s*\(",
    re.IGNORECASE,
)
"""Variables, subqueries and functions that MySQL may evaluate or reset once for a statement, not for each row."""


class InsertTemplate(NamedTuple):
    """The template of an INSERT or REPLACE, split around its one row of values."""

    head: str
    row: str
    tail: str

    def statements(self, rows: Iterable[Any], mogrify: Callable[[str, Any], str], max_bytes: int) -> Iterator[str]:
        """Yield the SQL for these rows of parameters. Consecutive rows share a statement if their tails are equal.

        Only a statement with a single row can be longer than `max_bytes`.
        """
        head, width = mogrify(self.head, ()), _count_placeholders(self.row)
        batch: list[str] = []
        batch_tail, batch_bytes = "", 0
        for parameters in rows:
            for_row, for_tail = _split_parameters(parameters, width)
            row, tail = mogrify(self.row, for_row), mogrify(self.tail, for_tail)
            row_bytes = len(row.encode()) + len(",")
            if batch and (tail != batch_tail or batch_bytes + row_bytes > max_bytes):
                yield head + ",".join(batch) + batch_tail
                batch = []
            if not batch:
                batch_tail, batch_bytes = tail, len((head + tail).encode())
            batch.append(row)
            batch_bytes += row_bytes
        if batch:
            yield head + ",".join(batch) + batch_tail


@lru_cache(maxsize=256)
def parse_insert(template: str, quoted_or_comment: re.Pattern[str]) -> InsertTemplate | None:
    """Split a template whose rows can share a statement. Return None if it must run once for each row."""
    code = quoted_or_comment.sub(_mask, template)
    match = _INSERT.fullmatch(code)
    if match is None or _PER_STATEMENT.search(code):
        return None
    start, end = match.span("row")
    insert = InsertTemplate(template[:start], template[start:end], template[end:])
    return None if _count_placeholders(insert.head) else insert


def _mask(match: re.Match[str]) -> str:
    """Hide a string, a quoted name or a comment, but keep its length. A /*! comment stays, because MySQL runs it."""
    text = match[0]
    if text.startswith("/*!"):
        return text
    return ("?" if text[0] in "'\"`" else " ") * len(text)


def _count_placeholders(template: str) -> int:
    return template.replace("%%", "").count("%")


def _split_parameters(parameters: Any, width: int) -> tuple[Any, Any]:
    if isinstance(parameters, dict):
        return parameters, parameters
    if isinstance(parameters, tuple | list):
        return parameters[:width], parameters[width:]
    return parameters, ()  # the driver also takes a single value
