"""Format objects for people: several as a table that fits into the terminal, a single one with a line per member."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

import tabulate
import wcwidth

from orbit.terminal.lines import Members, plain

WRAPPED: Final = 40
"""Longer texts are wrapped. Ids and times are shorter, so that they can be copied."""
_GAP: Final = 2

tabulate.MIN_PADDING = 0  # otherwise, a column is wider than its name


def table(objects: Sequence[Members], width: int, first: Collection[str] = ()) -> str:
    """Format objects as a table with their names as its head. Columns that do not fit into the width are left out.

    The first members are the most important ones, so the last columns are left out first. The names in `first`
    keep their place even if only a later object has them.
    """
    present = dict.fromkeys(name for record in objects for name in record)
    names = [name for name in dict.fromkeys(first) | present if name in present]
    rows = [[_cell(plain(record[name])) if name in record else "" for name in names] for record in objects]
    widths = [max(map(_width, column)) for column in zip(*rows, strict=True)]
    fitting = 0
    used = -_GAP
    for name, text_width in zip(names, widths, strict=True):
        used += _GAP + max(len(name), text_width)
        if used > width and fitting:
            break
        fitting += 1
    text: str = tabulate.tabulate(
        [row[:fitting] for row in rows],
        names[:fitting],
        tablefmt="plain",
        disable_numparse=True,
    )
    return text


def _cell(text: str) -> str:
    return "\n".join(wcwidth.wrap(text, WRAPPED))


def _width(cell: str) -> int:
    """Return the columns that a cell takes, of which a Chinese character has two."""
    return max(map(wcwidth.wcswidth, cell.split("\n")))


def sheet(given: Members) -> str:
    """Format one object with a line for each member. Nothing is wrapped, so that it can be copied."""
    text: str = tabulate.tabulate(
        [(name, plain(raw)) for name, raw in given.items()], tablefmt="plain", disable_numparse=True
    )
    return text
