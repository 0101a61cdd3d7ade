"""`receiver init`: create the tables beside those of the application. The account only needs the privilege CREATE."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import TABLE_EXISTS, NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from receiver.records.access import RowReader, sql
from receiver.records.migrate import STEPS, execute_ddl
from receiver.records.schema import ORBIT_TABLES, SHAPES, ddl, metadata
from receiver.records.state import CALL_TIMEOUT_S

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

# information_schema only lists tables for which the account has a privilege. CREATE on the database covers all of them.
_TABLE_NAMES: Final = sql("SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()")
_FOREIGN_KEYS: Final = sql(
    "SELECT COUNT(*) FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = DATABASE()"
    " AND (TABLE_NAME IN ($names) OR REFERENCED_TABLE_NAME IN ($names))"
)


class InstallRefused(Exception):
    """The tables cannot be created in this database. Nothing was changed, unless another `init` is running."""


class AlreadyInstalled(InstallRefused):
    """The database already has the tables, perhaps those of an older version."""


async def init(dsn: DSN) -> int:
    """Create all tables. Return the number of foreign keys that lead from or to them.

    That number should be 0, because the receiver's tables are designed to have none.

    Raises InstallRefused before any DDL, or if another process creates the same tables at the same time. Raises
    NotCommitted or CommitUnconfirmed if a CREATE TABLE failed or was not confirmed. MySQL commits each of them
    separately. So after a cancellation, check the tables before you run this again.
    """
    async with Lane(dsn, name="receiver-init") as lane:
        await _refuse_existing_tables(lane)
        try:
            for statement in (*map(Statement, ddl()), *(step.statement for step in STEPS)):
                await execute_ddl(lane, statement, budget_s=CALL_TIMEOUT_S)
        except NotCommitted as error:
            if error.errno == TABLE_EXISTS:
                # The table did not exist a moment ago, so another `init` is running.
                await _refuse_existing_tables(lane)
            raise
        ((count,),) = await RowReader(lane, {}, CALL_TIMEOUT_S).fetch(_FOREIGN_KEYS, names=list(metadata.tables))
        return int(count)


async def _refuse_existing_tables(lane: Lane) -> None:
    """Raise InstallRefused if the database has one of the receiver's tables, or belongs to a separate Orbit server.

    Existing tables are never changed or repaired. If an `init` failed in the middle, an operator must check them.
    """
    present = {row[0] for row in await RowReader(lane, {}, CALL_TIMEOUT_S).fetch(_TABLE_NAMES)}
    if existing := [name for name in metadata.tables if name in present]:
        error_class = AlreadyInstalled if present >= SHAPES.keys() else InstallRefused
        raise error_class(f"the table {existing[0]} already exists; run init only once for a database")
    # An embedded Orbit is not refused here, because its tables have the prefix `orbit_`.
    if present >= ORBIT_TABLES:
        raise InstallRefused("the database has the platform's tables; the receiver needs a separate database")
