"""Schema migration: bring the receiver's tables from the version that they have to the version of this program.

Version 1 consists of the two tables of `schema.sql`. Each later step is one statement that also writes its version into
the comment of its table, so it needs only the privilege CREATE, or for a column ALTER. MySQL runs such a statement
completely or not at all (manual, "Atomic Data Definition Statement Support"). So after a crash at any moment, the
comments are correct, and the next run continues from there.

A named lock keeps the migrations and each `init` of one database apart. It belongs to the lane's session, so a process
that dies releases it. On OceanBase, that takes up to a minute.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from importlib import resources
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.error_numbers import LOCK_WAIT_TIMEOUT, TABLE_DENIED
from orbit.mysql.checks.server import read_version
from orbit.mysql.checks.tables import VIEW, judge_shape, read_tables
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.mysql.times import LaneTimes
from receiver.core.records.access import sql
from receiver.core.records.dialect import ddl_for
from receiver.core.records.indexes import LOCK_TRIES, PAUSE_S, add_index, read_missing_indexes
from receiver.core.records.schema import SHAPES, metadata, shapes_of, statements_in

if TYPE_CHECKING:
    from orbit.mysql.checks.tables import TableShape
    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction

LOCK_TIMEOUT_S: Final = 50
"""Long enough for a slow server to create all tables, and below the limit of the statement that waits."""
CALL_TIMEOUT_S: Final = 60.0

SCHEMA_TIMES: Final = LaneTimes(statement_s=CALL_TIMEOUT_S, metadata_lock_s=1)
_LOCK: Final = sql("SELECT GET_LOCK(CONCAT('receiver-migrate-', LEFT(SHA2(DATABASE(), 256), 32)), $seconds)")
_READ_COMMENT: Final = sql(
    "SELECT TABLE_COMMENT FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = $table"
)
_VERSION_COMMENT: Final = re.compile(r"Result Inbox, version (\d{1,4})")


class MigrationRefused(Exception):
    """The tables cannot be migrated as they are. This run has changed nothing since its last step."""


class MigrationStep(NamedTuple):
    """The change from the previous version to `version`.

    `shapes` are the tables that it creates or changes, as they are afterwards. `column` is the one that it adds.
    """

    version: int
    effect: str
    statement: Statement
    shapes: Mapping[str, TableShape]
    column: str | None = None


def _read_steps() -> Iterator[MigrationStep]:
    """Yield the newest first, because a table's shape lacks the columns that later steps add."""
    folder = resources.files("receiver.core.records").joinpath("migrations")
    files = {int(file.name.partition("-")[0]): file for file in folder.iterdir() if file.name.endswith(".sql")}
    shapes = shapes_of(*metadata.tables.values())
    for version in sorted(files, reverse=True):
        (text,) = statements_in(files[version].read_text(encoding="utf-8"))
        statement = Statement(text.removesuffix(";").replace("%", "%%"))
        if added := re.match(r"ALTER TABLE (\w+)\s+ADD COLUMN (\w+) ", text):
            table, column = added.groups()
            yield MigrationStep(
                version, f"add {column} to the table {table}", statement, {table: shapes[table]}, column
            )
            earlier_columns = {name: shape for name, shape in shapes[table].columns.items() if name != column}
            shapes[table] = replace(shapes[table], columns=earlier_columns)
        else:
            table = table_created_by(text)
            yield MigrationStep(version, f"create the table {table}", statement, {table: shapes[table]})


def table_created_by(text: str) -> str:
    created = re.match(r"CREATE TABLE (\w+) \(", text)
    assert created is not None, "the statement must create a table"
    return created[1]


STEPS: Final = tuple(sorted(_read_steps(), key=lambda step: step.version))
"""Each step only adds. A released table only changes by a further step, which its CREATE TABLE then includes."""


async def migrate(dsn: DSN, *, check: bool = False, steps: Sequence[MigrationStep] = STEPS) -> Sequence[MigrationStep]:
    """Run the missing steps and return them. With `check`, change nothing, and return what is missing.

    A missing index counts as a step. The account needs SELECT, CREATE, ALTER, and for an index INDEX. Raises
    MigrationRefused if an operator has to act, and NotCommitted or CommitUnconfirmed if a statement failed or got no
    answer. Safe to cancel and repeat.
    """
    async with Lane(dsn, SCHEMA_TIMES, name="receiver-migrate") as lane:
        applied: list[MigrationStep] = []
        while True:
            version = await lane.read(
                lambda tx: _check_and_read_version(tx, steps, lock=not check), budget_s=CALL_TIMEOUT_S
            )
            missing = _steps_after(version, steps)
            if check:
                return [*missing, *(await _index_steps(lane, version)).values()]
            if not missing:
                index_steps = await _index_steps(lane, version)
                await lane.hang_up()  # an index can take longer than another migration waits for the lock
                await _add_indexes(dsn, index_steps)
                return [*applied, *index_steps.values()]
            # Without this check, a step that has not set its version would run for ever.
            if applied and missing[0] is applied[-1]:
                raise MigrationRefused(f"the step to version {missing[0].version} has not set the version; report this")
            await _run_step(lane, missing[0])
            applied.append(missing[0])


def _steps_after(version: int, steps: Sequence[MigrationStep]) -> list[MigrationStep]:
    """A table that is yet to be created gets all its columns at once."""
    later = [step for step in steps if step.version > version]
    created = {table for step in later if not step.column for table in step.shapes}
    return [step for step in later if not (step.column and created.issuperset(step.shapes))]


async def _run_step(lane: Lane, step: MigrationStep) -> None:
    """A table that is in use is only waited for briefly, and then again; see `indexes`."""
    for tries in range(1, LOCK_TRIES + 1):
        try:
            await execute_ddl(lane, step.statement, budget_s=CALL_TIMEOUT_S)
        except DatabaseError as error:
            if step.column and error.errno == TABLE_DENIED:
                raise MigrationRefused(
                    f"the account may not {step.effect}. Repeat this with one that also has the privilege ALTER, or"
                    f" have an administrator run in this database:\n{step.statement.text};"
                ) from None
            if error.errno != LOCK_WAIT_TIMEOUT or tries == LOCK_TRIES:
                raise
            await asyncio.sleep(PAUSE_S)
        else:
            return


async def _index_steps(lane: Lane, version: int) -> dict[str, MigrationStep]:
    missing = await read_missing_indexes(lane)
    return {name: MigrationStep(version, f"create the index {name}", ddl, {}) for name, ddl in missing.items()}


async def _add_indexes(dsn: DSN, steps: Mapping[str, MigrationStep]) -> None:
    left = dict(steps)
    for name, step in steps.items():
        try:
            await add_index(dsn, name, step.statement)
        except DatabaseError as error:
            statements = "".join(f"\n{rest.statement.text};" for rest in left.values())
            raise MigrationRefused(
                f"all tables are there, but the index {name} could not be added: {error}. Repeat this with an account"
                f" that also has the privilege INDEX, or have an administrator run in this database:{statements}"
            ) from None
        del left[name]


async def execute_ddl(lane: Lane, statement: Statement, *, budget_s: float) -> None:
    text = ddl_for(statement.text, await lane.read(read_version, budget_s=budget_s))
    await lane.define(statement if text == statement.text else Statement(text), budget_s=budget_s)


async def lock_schema(transaction: Transaction) -> None:
    """Wait until no other process creates or migrates the tables. The lane needs SCHEMA_TIMES.

    A connection that has the lock gets it again. Raises MigrationRefused after LOCK_TIMEOUT_S.
    """
    ((locked,),) = await transaction.fetch(_LOCK, {"seconds": LOCK_TIMEOUT_S})
    if not locked:
        raise MigrationRefused("another migration of this database is still running; wait until it has ended")


async def _check_and_read_version(transaction: Transaction, steps: Sequence[MigrationStep], *, lock: bool) -> int:
    if lock:
        await lock_schema(transaction)
    version = await _read_version(transaction)
    expected = dict(SHAPES)
    for step in steps:
        if step.version <= version:
            expected |= step.shapes
    actual = await read_tables(transaction, expected)
    if not actual.keys() & SHAPES.keys():  # neither table of version 1 exists, and no step creates those
        raise MigrationRefused(
            "the database does not have the receiver's tables; run `receiver init --embedded`, or with a separate"
            " Orbit or none: receiver init"
        )
    # A table seems to have no columns if the account may not read it. `VIEW` stands for an SQL view of that name.
    if hidden := [name for name, shape in actual.items() if not shape.columns and shape is not VIEW]:
        raise MigrationRefused(f"the account cannot see the columns of {hidden[0]}; it also needs the privilege SELECT")
    differences = judge_shape(expected, actual)
    # `breaking` differences would make the receiver store something wrongly. `unwelcome` ones, which are unknown
    # foreign keys, only count if this program knows the tables' version. A later step may have added them.
    unwelcome = () if version > steps[-1].version else differences.unwelcome
    if wrong := [*differences.breaking, *unwelcome]:
        raise MigrationRefused(
            f"somebody has changed the tables of version {version}: {'; '.join(map(str, wrong))}. Nothing was changed;"
            " undo this first"
        )
    return version


async def _read_version(transaction: Transaction) -> int:
    """Return the highest version in a comment. If a step's table is missing or older, return the one before it."""
    version = 1
    for step in STEPS:
        for table in sorted(step.shapes.keys() - SHAPES.keys()):
            row = await transaction.fetch_one(_READ_COMMENT, {"table": table})
            if row is None:
                return min(version, step.version - 1)
            match = _VERSION_COMMENT.fullmatch(row[0])
            if match is None:
                raise MigrationRefused(
                    f"the comment of {table} does not say which version the tables have, such as"
                    f" 'Result Inbox, version {step.version}'; set it back"
                )
            if int(match[1]) < step.version:
                return min(version, step.version - 1)
            version = max(version, int(match[1]))
    return version
