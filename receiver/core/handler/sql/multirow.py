"""Turns a statement with a list of parameters into as few statements as leave the same rows. No I/O.

The drivers' `executemany` also joins the rows of an INSERT, but takes no parameter in an ON DUPLICATE KEY UPDATE after
them. Except with PyMySQL 1.2.4 and newer, a `%%` there reaches MySQL as two percent signs. Here that clause is
formatted, unless it was written for a driver that leaves it as it is, as `DATE_FORMAT(day, '%Y-%m')` is.

A *template* is SQL in the drivers' style, with `%s` or `%(name)s` for a parameter and `%%` for a percent sign.
"""

from __future__ import annotations

import math
import re
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

_PLACEHOLDER: Final = r"%(?:\([^()]+\))?s"
_INSERT: Final = re.compile(
    rf"""
    \s* (?:INSERT|REPLACE)\b (?: (?!\bSELECT\b) [^=] )*? \bVALUES? \s*
    (?P<row> \( \s* {_PLACEHOLDER} \s* (?: , \s* {_PLACEHOLDER} \s* )* \) ) \s*
    (?: AS \s+ [\w?]+ \s* (?: \( [^()]* \) \s* )? )?
    (?: ON \s+ DUPLICATE \b .* | ; \s* )?
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
_PER_STATEMENT: Final = re.compile(
    r"""
    := | \b(?:LAST_INSERT_ID|ROW_COUNT) \s* \( \s* \) | \bRAND \s* \( (?!\s*\))
    | \bTABLE\b | \bSELECT\b .* \bSELECT\b  # only through a derived table can a subquery read the INSERT's own table
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
"""What MySQL may evaluate or reset once for a statement, although it can change from row to row."""
_SETS_INSERT_ID: Final = re.compile(r"\bLAST_INSERT_ID\s*\(", re.IGNORECASE)


class InsertStatement(NamedTuple):
    """An INSERT or REPLACE whose parameters are filled in."""

    head: str
    rows: list[str]
    tail: str

    @property
    def sql(self) -> str:
        return self.head + ",".join(self.rows) + self.tail

    def split(self) -> list[InsertStatement]:
        """Return up to ten parts. If they are split in turn, halves could take twice as many statements as rows."""
        size = math.ceil(len(self.rows) / 10)
        return [self._replace(rows=self.rows[start : start + size]) for start in range(0, len(self.rows), size)]


class InsertTemplate(NamedTuple):
    """The template of an INSERT or REPLACE, split around its one row of values."""

    head: str
    row: str
    tail: str
    can_share: bool
    sets_insert_id: bool

    def statements(
        self, rows: Iterable[Any], mogrify: Callable[[str, Any], str], max_bytes: int
    ) -> Iterator[InsertStatement]:
        """Yield the statements for these rows of parameters. Consecutive rows share one if their tails are equal.

        Only a statement with a single row can be longer than `max_bytes`.
        """
        head = mogrify(self.head, ())
        batch: list[str] = []
        batch_tail, batch_bytes = "", 0
        for row, tail in self._format(rows, mogrify):
            row_bytes = len(row.encode()) + len(",")
            if batch and (not self.can_share or tail != batch_tail or batch_bytes + row_bytes > max_bytes):
                yield InsertStatement(head, batch, batch_tail)
                batch = []
            if not batch:
                batch_tail, batch_bytes = tail, len((head + tail).encode())
            batch.append(row)
            batch_bytes += row_bytes
        if self.sets_insert_id and len(batch) > 1:
            # `id = LAST_INSERT_ID(id)` asks for the last row's id. A shared statement would leave its first new one.
            yield InsertStatement(head, batch[:-1], batch_tail)
            batch = batch[-1:]
        if batch:
            yield InsertStatement(head, batch, batch_tail)

    def _format(self, rows: Iterable[Any], mogrify: Callable[[str, Any], str]) -> Iterator[tuple[str, str]]:
        """Yield the SQL of each row and of its tail. A tail that is no template for the parameters stays as it is."""
        width = _count_placeholders(self.row)
        placeholders = re.findall(rf"{_PLACEHOLDER}|%", self.tail.replace("%%", ""))
        for parameters in rows:
            for_row, for_tail = _split_parameters(parameters, width)
            if _can_fill(placeholders, for_tail):
                yield mogrify(self.row, for_row), mogrify(self.tail, for_tail)
            else:
                yield mogrify(self.row, parameters), self.tail


@lru_cache(maxsize=256)
def parse_insert(template: str, quoted_or_comment: re.Pattern[str]) -> InsertTemplate | None:
    """Split an INSERT or REPLACE whose one row has only parameters. Return None for any other template."""
    code = quoted_or_comment.sub(_mask, template)
    match = _INSERT.fullmatch(code)
    if match is None:
        return None
    start, end = match.span("row")
    insert = InsertTemplate(
        template[:start],
        template[start:end],
        template[end:],
        can_share=not _PER_STATEMENT.search(code),
        sets_insert_id=bool(_SETS_INSERT_ID.search(code)),
    )
    return None if _count_placeholders(insert.head) else insert


def _mask(match: re.Match[str]) -> str:
    """Hide a string, a quoted name or a comment, but keep its length. A /*! comment stays, because MySQL runs it."""
    text = match[0]
    if text.startswith("/*!"):
        return text
    return ("?" if text[0] in "'\"`" else " ") * len(text)


def _count_placeholders(template: str) -> int:
    return template.replace("%%", "").count("%")


def _can_fill(placeholders: list[str], parameters: Any) -> bool:
    if isinstance(parameters, dict):
        return all(placeholder.startswith("%(") for placeholder in placeholders)
    return placeholders == ["%s"] * len(parameters)


def _split_parameters(parameters: Any, width: int) -> tuple[Any, Any]:
    if isinstance(parameters, dict):
        return parameters, parameters
    if isinstance(parameters, tuple | list):
        return parameters[:width], parameters[width:]
    return parameters, ()  # the driver also takes a single value
