"""Add the primary keys and the columns' types to the page about the receiver's tables, from `receiver.metadata`."""

import re

from sqlalchemy import Table
from sqlalchemy.dialects import mysql

from receiver import metadata

PAGE = "docs/reference/tables.md"
SHARED_COLUMNS = "Shared columns"
"""The heading of the section that explains the columns which mean the same in several tables."""

_SECTION = re.compile(r"^## (.+)\n((?:(?!## ).*\n)*)", re.MULTILINE)
_COLUMN_TABLE = re.compile(r"^\| column \| meaning \|\n(?:\|.*\n)+", re.MULTILINE)
_ROW = re.compile(r"^\| `(\w+)` \| (.+) \|$", re.MULTILINE)


def complete(page: str) -> str:
    """Return the page with every column of each table that has a section. Raise KeyError for an unexplained column."""
    sections = dict(_SECTION.findall(page))
    shared = meanings_in(sections[SHARED_COLUMNS])
    for name, section in sections.items():
        if name in metadata.tables:
            (written,) = _COLUMN_TABLE.findall(section)
            described = _describe(metadata.tables[name], shared | meanings_in(written))
            page = page.replace(section, section.replace(written, described))
    return page


def meanings_in(text: str) -> dict[str, str]:
    """Return what the rows of a Markdown table say about each column."""
    return dict(_ROW.findall(text))


def _describe(table: Table, meanings: dict[str, str]) -> str:
    key = ", ".join(f"`{column.name}`" for column in table.primary_key)
    lines = [f"The primary key is ({key}).", "", "| column | type | meaning |", "| --- | --- | --- |"]
    for column in table.columns:
        column_type = column.type.compile(mysql.dialect()) + (" NULL" if column.nullable else "")
        lines.append(f"| `{column.name}` | `{column_type}` | {meanings[column.name]} |")
    return "\n".join(lines) + "\n"
