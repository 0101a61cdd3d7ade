"""The database checks of `receiver doctor`: the MySQL server, the account's privileges and the receiver's tables.

First come the checks that a receiver runs when it starts (`Probe`), but here most failures do not end the run. Then
come warnings about what does not prevent a start.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import filterfalse
from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from orbit.error_numbers import CANNOT_CONNECT_TO_HOST, CANNOT_CONNECT_TO_SOCKET, COLUMN_DENIED, TABLE_DENIED
from orbit.mysql.errors import DatabaseError, Kind
from orbit.mysql.lane import Lane
from orbit.sdk import OrbitClient
from receiver import features
from receiver.core.command.check import Check, CheckState
from receiver.core.command.collations import check_collations
from receiver.core.config.tls import describe_weak_tls
from receiver.core.fatal_errors import expected_errors, explain_error
from receiver.core.records.grants import read_account
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.retention.requirements import advice_to_grant
from receiver.core.settings import DEFAULT_NAME
from receiver.core.setup import StartRefused, advice
from receiver.core.setup.binding import BindingRefused, check_binding
from receiver.core.setup.patches import require_write_guards
from receiver.core.setup.probe import Probe
from receiver.core.setup.startup import (
    USE_INNODB,
    DatabaseRefused,
    check_database,
    check_session,
    find_settings_left_out,
    is_other_collation,
    tables_without_rollback,
)
from receiver.core.setup.tables import ALL_TABLES, INBOX_ONLY_ADVICE, INBOX_ONLY_EFFECT, check_tables
from receiver.core.setup.time_zone import check_time_zone

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from receiver.core.settings import ConsumeSettings

_CANNOT_CONNECT: Final = frozenset({CANNOT_CONNECT_TO_SOCKET, CANNOT_CONNECT_TO_HOST})
INBOX_ONLY: Final = Check(CheckState.WARNING, "server and tables", INBOX_ONLY_EFFECT, INBOX_ONLY_ADVICE)
_COMMIT_UNTESTED_WITHOUT_EVENT: Final = Check(
    CheckState.WARNING,
    "COMMIT",
    detail="not tested, because the inbox has no event, or other sessions have locked all",
    advice="nothing if the receiver is new or its events were pruned; otherwise, look for sessions whose COMMIT hangs",
)
_COMMIT_UNTESTED_WITHOUT_SETTINGS: Final = Check(
    CheckState.WARNING,
    "COMMIT",
    detail="not tested, because the settings are wrong",
    advice="correct them, and run this command again",
)


async def diagnose_database(dsn: DSN, settings: ConsumeSettings | None, *, subscribed: bool) -> AsyncIterator[Check]:
    """Yield the result of each check.

    `settings` is None if they are wrong. `subscribed` says whether Orbit has confirmed the subscription; otherwise the
    checks that need Orbit are left out.
    """
    if (reason := describe_weak_tls(dsn)) is not None:
        yield Check(CheckState.WARNING, "encryption", reason, "use TLS with ssl_ca")
    # Without valid settings, any name and queue will do, because nothing is stored.
    scope = {"consumer_name": DEFAULT_NAME, "queue_id": "0" * 32} if settings is None else settings.scope
    commit_untested = _COMMIT_UNTESTED_WITHOUT_SETTINGS if settings is None else _COMMIT_UNTESTED_WITHOUT_EVENT
    async with Lane(dsn, name="receiver-doctor") as lane:
        for name, run_check in Probe(lane, **scope, on_result=None).checks().items():
            try:
                # Only the COMMIT test returns False: it needs a stored event to write to, and has found none.
                skipped = await run_check() is False
            except DatabaseRefused as error:
                for problem in filterfalse(is_other_collation, error.problems):  # `check_collations` has the others
                    yield Check(CheckState.FAILED, name, str(problem), advice.for_problem(problem))
            except DatabaseError as error:
                remedy = await _advice_for_error(error, lane)
                yield Check(CheckState.FAILED, name, str(error), UNSET if remedy is None else remedy)
                if name == "server and tables":  # not even the first check could query, so the others cannot
                    return
            else:
                yield commit_untested if skipped else Check(CheckState.OK, name)
        has_handler = settings is not None and settings.handler is not None
        # Wrong settings do not say whether Orbit is embedded, and an embedded one needs its privileges.
        embedded = settings is None or settings.embedded
        for result in await _check_tables(lane, has_handler=has_handler, embedded=embedded):
            yield result
        async for result in _check_further_tables(lane, settings, subscribed=subscribed):
            yield result
        if settings is not None and has_handler:
            async for result in _check_handler_safety(lane, settings.handler):
                yield result


async def _check_further_tables(
    lane: Lane, settings: ConsumeSettings | None, *, subscribed: bool
) -> AsyncIterator[Check]:
    """Check the tables beyond those of `schema.sql`, and then what is stored in them."""
    has_handler = settings is not None and settings.handler is not None
    try:
        inbox_only = await check_tables(lane, writes=ALL_TABLES, inbox_suffices=not has_handler)
    except StartRefused as error:
        yield Check(CheckState.FAILED, "server and tables", str(error))
        return
    except DatabaseRefused:  # the probe has reported that the inbox is missing
        return
    if inbox_only:
        yield INBOX_ONLY
    for feature in () if inbox_only else features.installed():
        for result in await feature.diagnose(lane, settings, subscribed=subscribed):
            yield result
    if settings is not None and subscribed:
        yield await _check_binding(lane, replace(settings, inbox_only=inbox_only))


async def _check_tables(lane: Lane, *, has_handler: bool, embedded: bool) -> list[Check]:
    """Check the tables and the account beyond what a start does."""
    collations = await lane.read(check_collations, budget_s=CALL_TIMEOUT_S)
    find_warnings = partial(_find_warnings, has_handler=has_handler, embedded=embedded)
    warnings = await lane.read(find_warnings, budget_s=CALL_TIMEOUT_S)
    return [*collations, *(Check(CheckState.WARNING, "server and tables", *warning) for warning in warnings)]


async def _check_binding(lane: Lane, settings: ConsumeSettings) -> Check:
    name = "binding"
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            await check_binding(client, lane, settings)
    except BindingRefused as error:
        return Check(CheckState.FAILED, name, error.reason, error.todo)
    except expected_errors() as error:
        return Check(CheckState.FAILED, name, explain_error(error))
    return Check(CheckState.OK, name)


async def _check_handler_safety(lane: Lane, handler: object) -> AsyncIterator[Check]:
    if tables := await lane.read(tables_without_rollback, budget_s=CALL_TIMEOUT_S):
        yield Check(CheckState.WARNING, "your function", f"MySQL cannot roll back changes of {tables}", USE_INNODB)
    try:
        await lane.read(check_session, budget_s=CALL_TIMEOUT_S)
        if left_out := await lane.read(find_settings_left_out, budget_s=CALL_TIMEOUT_S):
            yield Check(CheckState.WARNING, "your function", *left_out)
        await check_time_zone(lane, handler)
        require_write_guards()
    except DatabaseRefused as error:
        for problem in error.problems:
            yield Check(CheckState.FAILED, "your function", str(problem), problem.advice or UNSET)
    except (DatabaseError, StartRefused) as error:
        yield Check(CheckState.FAILED, "your function", str(error))


async def _advice_for_error(error: DatabaseError, lane: Lane) -> str | None:
    """Return what an operator should do about an error, or None if its message already says that."""
    if error.kind is Kind.UNCONFIRMED:
        return "find out why the server confirms no COMMIT: a full disk, or replicas that do not answer"
    if error.errno in {TABLE_DENIED, COLUMN_DENIED}:
        with suppress(DatabaseError):
            return await advice_to_grant(lane, "SELECT, INSERT, UPDATE")
    if error.kind is Kind.DEFECT:  # the tables do not match our SQL
        return "correct the problems of the tables first"
    return None if error.errno in _CANNOT_CONNECT else "check ORBIT_RECEIVER_DSN, and the log of the server"


async def _find_warnings(transaction: Transaction, *, has_handler: bool, embedded: bool) -> list[tuple[str, str]]:
    """Return the database's problems that do not prevent a start, each with advice."""
    _, tables = await check_database(transaction)
    warnings = [(change, "nothing, if it was added on purpose; it has no effect") for change in tables.harmless]
    # With an embedded Orbit, we use the application's own account. That also runs the migrations, so its further
    # privileges are no reason for a warning.
    if embedded:
        return warnings
    excess = advice.excess_privileges(await read_account(transaction))
    if has_handler:  # the user's code has the same account, and may delete rows
        excess = [privilege for privilege in excess if privilege != "DELETE"]
    if excess:
        remedy = "revoke that unless your own code needs it, so that no mistake can damage the receiver's tables"
        warnings.append((f"the account may also {', '.join(excess)}", remedy))
    return warnings
