"""docs/reference/tables.md has the tables, columns, types and primary keys of the receiver's schema."""

from __future__ import annotations

import re

import pytest
from sqlalchemy.dialects import mysql

from receiver import metadata
from tests.support.checkout import ROOT

PUBLIC, INTERNAL = (ROOT / "docs/reference/tables.md").read_text().split("## Tables for our own use")
_, *PARTS = re.split(r"^## (\w+)$", PUBLIC, flags=re.MULTILINE)
SECTIONS = dict(zip(PARTS[::2], PARTS[1::2], strict=True))


def test_the_page_has_every_table() -> None:
    assert {*SECTIONS, *re.findall(r"^\| `(\w+)` \|", INTERNAL, re.MULTILINE)} == metadata.tables.keys()


@pytest.mark.parametrize("name", SECTIONS)
def test_a_section_has_the_columns_and_the_primary_key(name: str) -> None:
    table, section = metadata.tables[name], SECTIONS[name]
    columns = [(one.name, one.type.compile(mysql.dialect()) + (" NULL" if one.nullable else "")) for one in table.c]
    key = ", ".join(f"`{one.name}`" for one in table.primary_key)

    assert re.findall(r"^\| `(\w+)` \| `(.+?)` \| \S", section, re.MULTILINE) == columns
    assert f"({key})" in " ".join(section.split())
