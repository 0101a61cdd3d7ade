"""Hints for MySQL's optimizer. OceanBase ignores them."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sqlalchemy import Table


def no_skip_scan(table: Table) -> str:
    """Return the hint for a subquery in whose index a constant comes after a value of the outer query.

    With some statistics, MySQL takes the outer value for a gap, and chooses a skip scan. In descending order, that
    becomes a scan of all entries with the constants before the gap, such as all waiting tasks of a queue.
    """
    return f"/*+ NO_SKIP_SCAN({table}) */"
