"""Which collations keep keys apart, and the repair of tables that have got another one. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.connection.session import COLLATION

if TYPE_CHECKING:
    from collections.abc import Sequence

EXACT_COLLATIONS: Final = frozenset({None, COLLATION, "ascii_bin"})
"""A column for ids may be ASCII. After the repair it has COLLATION, which compares them in the same way."""


def describe_converted(tables: Sequence[str], collation: str) -> str:
    """Return what is wrong with tables that lack this collation."""
    return f"keys that differ can count as equal, because these tables lack {collation}: {', '.join(tables)}"


def conversion_advice(tables: Sequence[str], collation: str) -> str:
    """Return the statements with which an operator gives all text columns of these tables the collation."""
    statements = (f"ALTER TABLE `{table}` CONVERT TO CHARACTER SET utf8mb4 COLLATE {collation};" for table in tables)
    return f"each statement copies its table, and blocks writes to it meanwhile; run: {' '.join(statements)}"
