"""One module for each benchmark. Each has `measure(run)`, and may have its own number of `ROUNDS`.

A new one needs its name in `NAMES`, and marks for its table in docs/benchmarks.md.
"""

from typing import Final

NAMES: Final = (
    "handler",
    "django_handler",
    "pipeline",
    "backlog",
    "shared_rows",
    "reading",
    "ordinary_day",
    "first_time",
    "webhook",
    "steady",
    "application",
    "once",
    "chains",
    "distance",
    "dashboard",
)
"""In the order of a run. The dashboard comes last, because its large tables keep the disk busy afterwards."""
