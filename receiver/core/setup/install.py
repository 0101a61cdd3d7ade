"""`receiver init`: create the tables beside those of the application. The account only needs the privilege CREATE."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.error_numbers import TABLE_EXISTS
from orbit.mysql.errors import Kind, NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from receiver.core.records.access import RowReader, sql
from receiver.core.records.migrate import CALL_TIMEOUT_S, SCHEMA_TIMES, STEPS, execute_ddl, lock_schema
from receiver.core.records.schema import ORBIT_TABLES, SHAPES, ddl, metadata

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction

# information_schema only lists tables for which the account has a privilege. CREATE on the database covers all of them.
_TABLE_NAMES: Final = sql("SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()")
_FOREIGN_KEYS: Final = sql(
    "SELECT COUNT(*) FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = DATABASE()"
    " AND (TABLE_NAME IN ($names) OR REFERENCED_TABLE_NAME IN ($names))"
)


class InstallRefused(Exception):
    """The tables cannot be created in this database. Nothing was changed, unless another `init` is running."""


class AlreadyInstalled(InstallRefused):
    """The database already has the tables, perhaps those of an earlier version."""


async def init(dsn: DSN) -> int:
    """Create all tables. Return the number of foreign keys that lead from or to them.

    That number should be 0, because the receiver's tables are designed to have none.

    If another process is creating the tables, this waits for it, and succeeds too.

    Raises InstallRefused or MigrationRefused before any DDL. Raises NotCommitted or CommitUnconfirmed if a CREATE TABLE
    failed or was not confirmed. MySQL commits each of them separately. So after a cancellation, check the tables before
    you run this again.
    """
    async with Lane(dsn, SCHEMA_TIMES, name="receiver-init") as lane:
        if not await _wait_for_other_init(lane):
            await _create_tables(lane)
        ((count,),) = await RowReader(lane, {}, CALL_TIMEOUT_S).fetch(_FOREIGN_KEYS, names=list(metadata.tables))
        return int(count)


async def read_table_names(transaction: Transaction) -> set[str]:
    return {name for (name,) in await transaction.fetch(_TABLE_NAMES)}


async def _wait_for_other_init(lane: Lane) -> bool:
    """Lock the schema if tables are missing. Return whether another process has created them meanwhile."""
    if await _has_all_tables(lane):
        return False
    try:
        await lane.read(lock_schema, budget_s=CALL_TIMEOUT_S)
    except NotCommitted as error:
        # Some proxies and clusters refuse named locks. A single `init` needs none.
        if error.kind in {Kind.RETRY, Kind.RECONNECT}:
            raise
    return await _has_all_tables(lane)


async def _has_all_tables(lane: Lane) -> bool:
    return await lane.read(read_table_names, budget_s=CALL_TIMEOUT_S) >= metadata.tables.keys()


async def _create_tables(lane: Lane) -> None:
    await _refuse_existing_tables(lane)
    try:
        for statement in (*map(Statement, ddl()), *(step.statement for step in STEPS if not step.column)):
            await execute_ddl(lane, statement, budget_s=CALL_TIMEOUT_S)
    except NotCommitted as error:
        if error.errno == TABLE_EXISTS:
            # The table did not exist a moment ago, so a process without the lock has created it.
            await _refuse_existing_tables(lane)
        raise


async def _refuse_existing_tables(lane: Lane) -> None:
    """Raise InstallRefused if the database has one of the receiver's tables, or belongs to a separate Orbit server.

    Existing tables are never changed or repaired. If an `init` failed in the middle, an operator must check them.
    """
    present = await lane.read(read_table_names, budget_s=CALL_TIMEOUT_S)
    if existing := [name for name in metadata.tables if name in present]:
        error_class = AlreadyInstalled if present >= SHAPES.keys() else InstallRefused
        raise error_class(f"the table {existing[0]} already exists; run init only once for a database")
    # An embedded Orbit is not refused here, because its tables have the prefix `orbit_`.
    if present >= ORBIT_TABLES:
        raise InstallRefused("the database has the platform's tables; the receiver needs a separate database")
