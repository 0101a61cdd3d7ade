"""Format objects for people: several as a table that fits into the terminal, a single one with a line per member."""

from __future__ import annotations

import textwrap
import unicodedata
from collections.abc import Collection, Sequence
from typing import Final

import tabulate

from orbit.terminal.lines import Members, plain

WRAPPED: Final = 40
"""Longer texts are wrapped. Ids and times are shorter, so that they can be copied."""
_GAP: Final = 2
_FILLER: Final = "\0"
"""A Chinese character takes two columns, but textwrap and tabulate count characters. So it is followed by this one
during the layout. No cell has it otherwise, and it has no width for a tabulate that finds the package wcwidth."""

tabulate.MIN_PADDING = 0  # otherwise, a column is wider than its name


def table(objects: Sequence[Members], width: int, first: Collection[str] = ()) -> str:
    """Format objects as a table with their names as its head. Columns that do not fit into the width are left out.

    The first members are the most important ones, so the last columns are left out first. The names in `first`
    keep their place even if only a later object has them.
    """
    present = dict.fromkeys(name for record in objects for name in record)
    names = [name for name in dict.fromkeys(first) | present if name in present]
    rows = [[_cell(plain(record[name])) if name in record else "" for name in names] for record in objects]
    widths = [max(len(line) for cell in column for line in cell.split("\n")) for column in zip(*rows, strict=True)]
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
    return text.replace(_FILLER, "")


def _cell(text: str) -> str:
    # A line can end between a character and its filler, so each line is filled anew.
    return "\n".join(_filled(line.replace(_FILLER, "")) for line in textwrap.wrap(_filled(text), WRAPPED))


def _filled(text: str) -> str:
    return "".join(sign + _FILLER if unicodedata.east_asian_width(sign) in {"W", "F"} else sign for sign in text)


def sheet(given: Members) -> str:
    """Format one object with a line for each member. Nothing is wrapped, so that it can be copied."""
    text: str = tabulate.tabulate(
        [(name, plain(raw)) for name, raw in given.items()], tablefmt="plain", disable_numparse=True
    )
    return text
