"""The checks of `receiver doctor` for a project that uses `first_time` without an Orbit.

Such a project only needs a suitable MySQL server and the table `receiver_messages`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.error_numbers import COLUMN_DENIED, NO_SUCH_TABLE, TABLE_DENIED
from orbit.mysql.checks.server import Requirements, check_settings
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.runtime.settings import unless_blank
from receiver.core.command.check import Check, CheckState, check_ignored_settings
from receiver.core.command.collations import check_collations
from receiver.core.config.retention import MESSAGES_VARIABLE
from receiver.core.fatal_errors import explain_error
from receiver.core.records.privileges import breaking_differences, insert_nothing
from receiver.core.records.schema import receiver_messages
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.retention.requirements import advice_to_grant
from receiver.core.settings import load_dsn
from receiver.core.setup import advice
from receiver.core.setup.startup import (
    USE_INNODB,
    tables_without_rollback,
)
from receiver.django.installed import is_django_app_ready
from receiver.receipts.commands.routing import check_routing

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping


_NO_ORBIT: Final = Check(
    CheckState.OK,
    "Orbit",
    detail="not used, so only what `first_time` needs is checked",
    advice="nothing, unless you want to run tasks or receive their results: then set ORBIT_URL, or embed an Orbit",
)
_RETENTION_WITHOUT_WORKER: Final = Check(
    CheckState.WARNING,
    "settings",
    detail=f"{MESSAGES_VARIABLE} has no effect without `receiver work`",
    advice="remove it, and run this daily: receiver prune --messages --older-than 35d",
)


async def diagnose_first_time(variables: Mapping[str, str]) -> AsyncIterator[Check]:
    """Yield the result of each check."""
    yield _NO_ORBIT
    for check in check_ignored_settings(settings=None):
        yield check
    if unless_blank(variables, MESSAGES_VARIABLE):
        yield _RETENTION_WITHOUT_WORKER
    async with Lane(load_dsn(variables), name="receiver-doctor") as lane:
        # Unsuitable server settings are only warnings here, because `first_time` itself does not refuse to run on them.
        problems = await lane.read(partial(check_settings, requirements=Requirements()), budget_s=CALL_TIMEOUT_S)
        for problem in problems:
            yield Check(CheckState.WARNING, "server", str(problem), advice.for_problem(problem))
        if not problems:
            yield Check(CheckState.OK, "server")
        yield await _check_messages_table(lane)
        for check in await lane.read(check_collations, budget_s=CALL_TIMEOUT_S):
            yield check
        # If the application wrote to a table without transactions, a rollback would undo the id but keep that write.
        if tables := await lane.read(tables_without_rollback, budget_s=CALL_TIMEOUT_S):
            yield Check(CheckState.WARNING, "your function", f"MySQL cannot roll back changes of {tables}", USE_INNODB)
    for check in await check_routing():
        yield check


async def _check_messages_table(lane: Lane) -> Check:
    name, table = "first_time", receiver_messages.name
    try:
        # This INSERT has no rows, so it only tests that the table exists and that the account has the privileges.
        await lane.read(lambda tx: tx.execute(insert_nothing(receiver_messages)), budget_s=CALL_TIMEOUT_S)
        differences = await lane.read(lambda tx: breaking_differences(tx, receiver_messages), budget_s=CALL_TIMEOUT_S)
    except DatabaseError as error:
        if error.errno == NO_SUCH_TABLE:
            remedy = (
                "run Django's `migrate`"
                if is_django_app_ready()
                else "run `receiver init`, or after an upgrade `receiver migrate`"
            )
            return Check(CheckState.FAILED, name, f"the database lacks {table}", remedy)
        if error.errno in {TABLE_DENIED, COLUMN_DENIED}:
            remedy = await advice_to_grant(lane, "SELECT, INSERT")
            return Check(CheckState.FAILED, name, f"the account lacks SELECT or INSERT on {table}", remedy)
        return Check(CheckState.FAILED, name, explain_error(error))
    if differences:
        return Check(
            CheckState.FAILED, name, differences, "change the table back; docs/reference/tables.md describes it"
        )
    return Check(CheckState.OK, name)
