"""Let the tests' own SQL, which is written for a separate Orbit, run under `ORBIT_TABLES=embedded` too.

The product's statements never pass through here, so one that ignores the layout fails.
"""

from __future__ import annotations

import re

import pytest

from orbit.server.records.columns import refresh_derived
from orbit.server.records.layout import EMBEDDED, PREFIX, VARIABLE
from orbit.server.records.tables import deliveries, metadata, tasks

THIS_LAYOUT = {VARIABLE: "embedded" if EMBEDDED else "separate"}
"""For the environment of a process that shares a database with the tests."""
separate_only = pytest.mark.skipif(EMBEDDED, reason="only a separate Orbit has this")

_NAMES = "|".join(["alembic_version", *(name.removeprefix(PREFIX) for name in metadata.tables)])
_AFTER_KEYWORD = re.compile(rf"((?:FROM|JOIN|INTO|(?<!KEY )UPDATE|TABLES?)\s+(?:\w+\.)?)({_NAMES})\b(?! =)")
_BEFORE_COLUMN = re.compile(rf"(?<=[ (])({_NAMES})(?=\.\w)")
_ASSIGNMENTS = re.compile(rf"\s*UPDATE ({tasks}|{deliveries}) SET .*?(?=\sWHERE\s|$)", re.DOTALL)


def in_layout(sql: str) -> str:
    """Return the statement for the tables of this process."""
    if not EMBEDDED:
        return sql
    sql = _BEFORE_COLUMN.sub(rf"{PREFIX}\1", _AFTER_KEYWORD.sub(rf"\1{PREFIX}\2", sql))
    if update := _ASSIGNMENTS.match(sql):
        return update[0] + refresh_derived(metadata.tables[update[1]]) + sql[update.end() :]
    return sql
