"""Find our tables that have got another collation, as when a whole database is converted, and print their repair."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.checks.collations import EXACT_COLLATIONS, conversion_advice, describe_converted
from orbit.mysql.checks.server import read_version
from orbit.mysql.checks.tables import read_tables
from orbit.mysql.connection.session import COLLATION, for_server
from orbit.protocol.embedded import FENCE_TABLE
from receiver.core.command.check import Check, CheckState
from receiver.core.records.schema import is_our_table, metadata
from receiver.core.setup.install import read_table_names

if TYPE_CHECKING:
    from orbit.mysql.checks.tables import TableShape
    from orbit.mysql.transaction import Transaction


async def check_collations(transaction: Transaction) -> list[Check]:
    """Return one check with the statements for all converted tables, or none. Raises StatementFailed."""
    names = await read_table_names(transaction)
    ours = [name for name in names if is_our_table(name, is_embedded=FENCE_TABLE in names)]
    shapes = await read_tables(transaction, ours) if ours else {}
    if not (converted := sorted(name for name, shape in shapes.items() if _is_converted(name, shape))):
        return []
    collation = for_server(COLLATION, await read_version(transaction))
    detail, advice = describe_converted(converted, collation), conversion_advice(converted, collation)
    return [Check(CheckState.FAILED, "collation", detail, advice)]


def _is_converted(name: str, shape: TableShape) -> bool:
    if name not in metadata.tables:
        return any(column.collation not in EXACT_COLLATIONS for column in shape.columns.values())
    # A column that somebody has added may have any collation.
    our_columns = [column for column_name, column in shape.columns.items() if column_name in metadata.tables[name].c]
    return any(column.collation not in {None, COLLATION} for column in our_columns)
