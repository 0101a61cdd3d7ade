"""Check that the MySQL server does not lose confirmed commits, and that the receiver's tables are as expected.

`check_at_start` refuses everything that is not as intended. `check_essentials`, which runs after an outage and before
maintenance commands, only refuses what would store events wrongly or not at all. Both accept columns, indexes and
triggers that somebody has added.

Triggers are only visible with the TRIGGER privilege, which the receiver's account does not have. This is no problem,
because the code that stores events does not rely on any value that a trigger can change.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.error_numbers import UNKNOWN_TIME_ZONE
from orbit.mysql.checks.server import Problem, Requirements, check_settings, explain
from orbit.mysql.checks.tables import Differences, judge_shape, read_tables
from orbit.mysql.connection.session import COLLATION
from orbit.mysql.errors import StatementFailed
from orbit.runtime.logs import get_logger
from receiver.core.records.schema import (
    SHAPES,
    metadata,
    receiver_fence,
    receiver_quarantine,
    receiver_state,
    shapes_of,
)
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.records.user_tables import WITHOUT_ROLLBACK

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from orbit.mysql.checks.tables import TableShape
    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction

INIT_ADVICE: Final = "run: receiver init"

USE_INNODB: Final = "if your function writes to them, run: ALTER TABLE ... ENGINE = InnoDB"


_DEFAULT_UTF8MB3: Final = frozenset({"collation_connection=utf8mb3_general_ci", "collation_connection=utf8_general_ci"})
"""Django before 5.2 connects like this by default, and utf8mb4 has all its characters. Older servers call it utf8."""
_GUARDS: Final = shapes_of(receiver_quarantine, receiver_state, receiver_fence)
"""The further tables on whose structure the storing of results depends. `setup.tables` decides if they must exist."""
_FURTHER_TABLES: Final = shapes_of(*(table for name, table in metadata.tables.items() if name not in SHAPES))

_log: Final = get_logger("receiver.setup.startup")  # users' filters know this name


class DatabaseRefused(Exception):
    """The server or the tables cannot be used. The message lists each wrong setting and column."""

    def __init__(self, problems: Sequence[Problem]) -> None:
        super().__init__(problems)
        self.problems = problems

    def __str__(self) -> str:
        if any(map(is_other_collation, self.problems)):
            return f"{explain(self.problems)}; for the statements that repair a collation, run: receiver doctor"
        return explain(self.problems)


def is_other_collation(problem: Problem) -> bool:
    """Whether a column still has text, but compares it in another way."""
    return problem.needed == COLLATION and problem.found != "none"


async def check_at_start(lane: Lane) -> None:
    """Raise DatabaseRefused if the server or the tables are not as intended, or NotCommitted if it does not answer."""
    # Only this check advises `init`, because a table that goes missing later may be about to come back from a dump.
    settings, tables = await lane.read(lambda tx: check_database(tx, INIT_ADVICE), budget_s=CALL_TIMEOUT_S)
    # A `breaking` difference would store events wrongly. An `unwelcome` one, an added foreign key, would not,
    # but should be corrected.
    further = await lane.read(lambda tx: read_tables(tx, _FURTHER_TABLES), budget_s=CALL_TIMEOUT_S)
    if refused := [*settings, *tables.breaking, *tables.unwelcome, *_judge_further_tables(further)]:
        raise DatabaseRefused(refused)
    if tables.harmless:
        _log.warning("tables were changed", found="; ".join(tables.harmless), effect="none")


def _judge_further_tables(found: Mapping[str, TableShape]) -> Iterator[Problem]:
    """Each table has keys, so in none of them may `a` and `A` count as equal."""
    for name in found:
        problems = judge_shape({name: _FURTHER_TABLES[name]}, found).breaking
        yield from problems if name in _GUARDS else filter(is_other_collation, problems)


async def tables_without_rollback(transaction: Transaction) -> str:
    """Return the names of the first tables whose changes no transaction undoes, or an empty text."""
    return ", ".join(map(".".join, await transaction.fetch(WITHOUT_ROLLBACK)))


async def check_session(transaction: Transaction) -> None:
    """Raise DatabaseRefused if the server does not know the zone of the DSN."""
    try:
        # Running any statement like a handler's makes the session switch to the DSN's time zone.
        await transaction.run_as_application(b"DO 0")
    except StatementFailed as error:
        if error.errno != UNKNOWN_TIME_ZONE:
            raise
        needed = "an offset such as +08:00, or a name in the server's time zone tables"
        raise DatabaseRefused([Problem("time_zone in the DSN", str(transaction.dsn.time_zone), needed)]) from None


async def find_settings_left_out(transaction: Transaction) -> tuple[str, str] | None:
    """If the application's sessions have settings that a handler does not get, return which, and what to do."""
    application = await transaction.application()
    if left_out := [setting for setting in application.left_out if setting not in _DEFAULT_UTF8MB3]:
        todo = (
            "check that its code does not depend on that; a handler always has READ COMMITTED and utf8mb4,"
            " and the server's explicit_defaults_for_timestamp"
        )
        return f"your application's connections have {', '.join(left_out)}, but your handler does not", todo
    return None


async def check_handler_session(lane: Lane) -> None:
    """Warn of other session settings. Raises NotCommitted and DatabaseRefused."""
    await lane.read(check_session, budget_s=CALL_TIMEOUT_S)
    if left_out := await lane.read(find_settings_left_out, budget_s=CALL_TIMEOUT_S):
        reason, todo = left_out
        _log.warning("session settings left out", reason=reason, todo=todo)


async def check_essentials(lane: Lane) -> None:
    """Raise DatabaseRefused if events could be lost or stored wrongly, or NotCommitted without an answer."""
    settings, tables = await lane.read(check_database, budget_s=CALL_TIMEOUT_S)
    if refused := [*settings, *tables.breaking]:
        raise DatabaseRefused(refused)


async def check_database(transaction: Transaction, to_create: str = "") -> tuple[list[Problem], Differences]:
    """Return the wrong settings of the server, and the differences of the tables.

    `to_create` is the advice for a table that is missing.
    """
    settings = await check_settings(transaction, Requirements())
    return settings, judge_shape(SHAPES, await read_tables(transaction, SHAPES), to_create)
