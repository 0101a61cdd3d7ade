"""docs/reference/tables.md explains the tables and columns of the receiver's schema, and no others."""

from __future__ import annotations

import re

import pytest

from docs.site import tables
from receiver import metadata
from tests.support.checkout import ROOT

PAGE = (ROOT / tables.PAGE).read_text()
PUBLIC, INTERNAL = PAGE.split("## Tables for our own use")
_, *PARTS = re.split(r"^## (.+)$", PUBLIC, flags=re.MULTILINE)
SECTIONS = dict(zip(PARTS[::2], PARTS[1::2], strict=True))
SHARED = tables.meanings_in(SECTIONS.pop(tables.SHARED_COLUMNS))


def test_the_page_has_every_table() -> None:
    assert {*SECTIONS, *re.findall(r"^\| `(\w+)` \|", INTERNAL, re.MULTILINE)} == metadata.tables.keys()


@pytest.mark.parametrize("name", SECTIONS)
def test_a_section_explains_each_column_that_is_not_shared(name: str) -> None:
    columns = [column.name for column in metadata.tables[name].columns if column.name not in SHARED]
    assert list(tables.meanings_in(SECTIONS[name])) == columns


def test_the_site_adds_the_keys_the_types_and_the_shared_columns() -> None:
    page = tables.complete(PAGE)
    assert page.count("The primary key is (") == len(SECTIONS)
    assert "The primary key is (`consumer_name`, `queue_id`, `event_id`)." in page
    assert "| `result` | `MEDIUMTEXT NULL` | The result in that event" in page
    assert f"| `consumer_name` | `VARCHAR(64)` | {SHARED['consumer_name']} |" in page
