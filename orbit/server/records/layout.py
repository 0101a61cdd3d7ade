"""Whether this process uses Orbit's own database, or is a guest in an application's.

Statements are compiled when their modules are imported, so the choice holds for the whole process.
"""

from __future__ import annotations

import os
from typing import Final

VARIABLE: Final = "ORBIT_TABLES"
EMBEDDED: Final = os.environ.get(VARIABLE) == "embedded"
PREFIX: Final = "orbit_"
"""Begins the name of each embedded table, because applications have their own `tasks`, `events` and `schedules`."""


def table_name(name: str) -> str:
    """Return what a table is called in this process's database."""
    return PREFIX + name if EMBEDDED else name
