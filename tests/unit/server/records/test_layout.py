"""One text of each statement serves both layouts of the tables."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import orbit.server
from orbit.protocol import embedded
from orbit.server.records import fence
from orbit.server.records.layout import PREFIX, VARIABLE
from orbit.server.records.tables import metadata

ROOT = Path(orbit.server.__file__).parent
NAMES = "|".join(["alembic_version", *(name.removeprefix(PREFIX) for name in metadata.tables)])
WRITTEN_OUT = re.compile(rf"(?:FROM|JOIN|INTO|(?<!KEY )UPDATE|TABLE)\s+(?:{NAMES})\b|^(?:{NAMES}) (?:AS|FORCE)\b")


def test_the_list_of_embedded_tables_is_complete() -> None:
    """Alembic's autogenerate would drop a table that it lacks."""
    assert {fence.FIRST, fence.LAST, *(PREFIX + name for name in NAMES.split("|"))} == embedded.TABLES


def test_no_sql_text_writes_out_the_name_of_a_table() -> None:
    """In an embedded Orbit, such a statement would use the application's table of that name."""
    sources = [one for one in ROOT.rglob("*.py") if one.parent.name != "versions" or one.name >= "r0044"]
    assert len(sources) > 20
    found = [
        (source.name, match[0])
        for source in sources
        for node in ast.walk(ast.parse(source.read_text()))
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and (match := WRITTEN_OUT.search(node.value))
    ]
    assert found == []


def test_each_update_in_raw_sql_refreshes_the_derived_columns() -> None:
    """Otherwise an embedded schema refuses it, but only if it happens to change one of them."""
    texts = [
        ast.unparse(node)
        for source in ROOT.rglob("*.py")
        for node in ast.walk(ast.parse(source.read_text()))
        if isinstance(node, ast.JoinedStr)
    ]
    updates = [(match[1], text) for text in texts if (match := re.search(r"UPDATE \{(tasks|deliveries)}", text))]
    assert updates
    for table, text in updates:
        assert re.search(rf"\{{refresh_derived\({table}\)}}(\\n)? *WHERE", text), text


def test_an_unknown_layout_ends_the_process_with_one_line() -> None:
    ended = subprocess.run(
        [sys.executable, "-c", "import orbit.server.records.layout"],
        env=os.environ | {VARIABLE: "embeded"},
        capture_output=True,
        text=True,
        check=False,
    )
    (line,) = ended.stderr.splitlines()
    assert ended.returncode == 2
    assert all(word in line for word in (VARIABLE, "'embeded'", "'embedded'"))
