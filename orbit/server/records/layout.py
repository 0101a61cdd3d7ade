"""Whether this process uses Orbit's own database, or is a guest in an application's.

Statements are compiled when their modules are imported, so the choice holds for the whole process. In raw SQL, format
the table from `tables` into the text: `f"SELECT … FROM {tasks}"`.
"""

from __future__ import annotations

import os
from typing import Final

from orbit.runtime.process.lifetime import say_error
from orbit.server.records import choice

VARIABLE: Final = "ORBIT_TABLES"
_CHOSEN: Final = choice.settle(os.environ.get(VARIABLE) or "separate")
if _CHOSEN not in {"separate", "embedded"}:
    # This happens during an import, where no command could catch an error and print it.
    say_error(f"error: {VARIABLE}: must be 'separate' or 'embedded', not {_CHOSEN!r}")
    raise SystemExit(2)

EMBEDDED: Final = _CHOSEN == "embedded"
PREFIX: Final = "orbit_"
"""Begins the name of each embedded table, because applications have their own `tasks`, `events` and `schedules`."""


def table_name(name: str) -> str:
    """Return what a table is called in this process's database."""
    return PREFIX + name if EMBEDDED else name


VERSION_TABLE: Final = table_name("alembic_version")
COMPATIBILITY: Final = "Orbit, compatible with 0055"
"""The comment of that table. It names the previous release's revision, so that nodes of earlier ones do not start."""
