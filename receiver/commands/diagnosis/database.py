"""Check the server, the account and the tables of a receiver."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import UNSET, Raw, UnsetType

from orbit.mysql.errors import COLUMN_DENIED, TABLE_DENIED, DatabaseError, Kind
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError, OrbitClient, OrbitError, SubmitTask
from receiver.commands.diagnosis.check import Check, State
from receiver.commands.errors import expected, explain_error
from receiver.observe.problems import NO_QUARANTINE
from receiver.outbox import commits
from receiver.records.access import RowReader, if_migrated
from receiver.records.fence import is_paused
from receiver.records.privileges import select_nothing
from receiver.records.schema import FEATURES, receiver_outbox
from receiver.records.state import CALL_TIMEOUT_S
from receiver.repair.prune.requirements import advice_to_grant
from receiver.restore.fence import NO_FENCE_ADVICE, NO_FENCE_EFFECT
from receiver.settings import DEFAULT_NAME, describe_weak_tls
from receiver.setup import advice
from receiver.setup.binding import NO_BINDING_EFFECT, BindingRefused, check_binding
from receiver.setup.probe import Probe
from receiver.setup.startup import (
    MIGRATE_ADVICE,
    USE_INNODB,
    DatabaseRefused,
    check_database,
    check_quarantine,
    find_time_zone_mismatch,
    tables_without_rollback,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from receiver.settings import ConsumeSettings

_ROLES: Final = Statement("SELECT DATABASE(), CURRENT_ROLE()")
_UNPROVEN: Final = Check(
    State.WARNING,
    "COMMIT",
    detail="not tested, because no event is stored yet, or other sessions have locked all",
    advice="nothing for a new receiver; otherwise, look for sessions whose COMMIT hangs",
)
_HIDDEN_OUTBOX: Final = Check(
    State.OK,
    "outbox",
    detail="not relayed, because the account may not read receiver_outbox",
    advice="nothing, unless your application writes tasks there: then grant SELECT, INSERT and UPDATE on it",
)
_NO_SUBMIT: Final = Check(
    State.OK,
    "outbox",
    detail="not relayed, because the credential lacks the permission tasks:submit",
    advice="nothing, unless your application writes tasks there: then use a credential that also has tasks:submit",
)
_UNTRIED: Final = Check(
    State.WARNING,
    "COMMIT",
    detail="not tested, because the settings are wrong",
    advice="correct them, and run this command again",
)


async def diagnose_database(dsn: DSN, settings: ConsumeSettings | None, *, subscribed: bool) -> AsyncIterator[Check]:
    """Yield the result of each check. `settings` is None if they are wrong."""
    if (reason := describe_weak_tls(dsn)) is not None:
        yield Check(State.WARNING, "encryption", reason, "use TLS with ssl_ca")
    # Without valid settings, any queue will do, because nothing is stored.
    scope = {"consumer_name": DEFAULT_NAME, "queue_id": "0" * 32} if settings is None else settings.scope
    untested = _UNTRIED if settings is None else _UNPROVEN
    async with Lane(dsn, name="receiver-doctor") as lane:
        for name, check in Probe(lane, **scope, on_result=None).checks().items():
            try:
                skipped = await check() is False
            except DatabaseRefused as error:
                for problem in error.problems:
                    yield Check(State.FAILED, name, str(problem), advice.for_problem(problem))
            except DatabaseError as error:
                yield Check(State.FAILED, name, str(error), await _about(error, lane))
                if name == "server and tables":
                    return
            else:
                yield untested if skipped else Check(State.OK, name)
        unfenced = [(NO_FENCE_EFFECT, NO_FENCE_ADVICE)] if await is_paused(lane, scope) is None else []
        has_handler = settings is not None and settings.handler is not None
        warnings = partial(_warnings, has_handler=has_handler, embedded=settings is not None and settings.embedded)
        for detail, todo in await lane.read(warnings, budget_s=CALL_TIMEOUT_S) + unfenced:
            yield Check(State.WARNING, "server and tables", detail, todo)
        async for found in _outbox(lane, settings if subscribed else None):
            yield found
        if settings is not None and subscribed:
            yield await _binding(lane, settings)
        if has_handler:
            async for found in _handler(lane):
                yield found


async def _features(lane: Lane) -> AsyncIterator[Check]:
    """Name the features whose tables cannot be read. That is no warning, because the application may use none."""
    for table, feature in FEATURES.items():
        if await if_migrated(RowReader(lane, {}, CALL_TIMEOUT_S).fetch(select_nothing(table.name))) is None:
            detail = f"not available, because {table.name} is missing, or the account may not read it"
            todo = "if you need this, run `receiver migrate`, and grant SELECT, INSERT and UPDATE on the table"
            yield Check(State.OK, feature, detail, todo)


async def _outbox(lane: Lane, settings: ConsumeSettings | None) -> AsyncIterator[Check]:
    """Say how the outbox is relayed, or why not. That is no warning, because the application may not use the outbox."""
    try:
        await lane.read(lambda tx: tx.fetch(select_nothing(receiver_outbox.name)), budget_s=CALL_TIMEOUT_S)
    except DatabaseError as error:
        # With privileges on single tables, MySQL does not even tell whether the table exists.
        if error.errno != TABLE_DENIED:
            return
        yield _HIDDEN_OUTBOX
    else:
        if settings is not None:
            reason = await commits.find_obstacle(lane, settings.allowance)
            yield Check(State.OK, "relay", f"polls, because {reason}" if reason else "waits for the server's commits")
        async for found in _features(lane):
            yield found
    if settings is not None and await _may_not_submit(settings):
        yield _NO_SUBMIT


async def _may_not_submit(settings: ConsumeSettings) -> bool:
    """Ask Orbit whether tasks:submit is missing, because a credentials file says nothing about ORBIT_TOKEN.

    Orbit checks the permission before it reads the request, and then refuses a task without a handler. So nothing is
    stored, and the key stays free.
    """
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            queue_id = client.credentials.queue_id
            invalid = SubmitTask(
                queue_id=queue_id, handler="", handler_version="", payload_version="", payload=Raw(b"0")
            )
            await client.submit_task("receiver-doctor", invalid)
    except OrbitError as error:
        return isinstance(error, HTTPError) and error.code == ErrorCode.PERMISSION_DENIED
    return False


async def _binding(lane: Lane, settings: ConsumeSettings) -> Check:
    name = "binding"
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            database = await check_binding(client, lane, settings)
    except BindingRefused as error:
        return Check(State.FAILED, name, error.reason, error.todo)
    except expected() as error:
        return Check(State.FAILED, name, explain_error(error))
    if database.unusable is not None:
        return Check(State.WARNING, name, f"{NO_BINDING_EFFECT}, because {database.unusable}", MIGRATE_ADVICE)
    return Check(State.OK, name)


async def _handler(lane: Lane) -> AsyncIterator[Check]:
    if tables := await lane.read(tables_without_rollback, budget_s=CALL_TIMEOUT_S):
        yield Check(State.WARNING, "your function", f"MySQL cannot roll back changes of {tables}", USE_INNODB)
    try:
        if zones := await lane.read(find_time_zone_mismatch, budget_s=CALL_TIMEOUT_S):
            yield Check(State.WARNING, "your function", *zones)
    except DatabaseRefused as error:
        yield Check(State.FAILED, "your function", str(error))


async def _about(error: DatabaseError, lane: Lane) -> str | UnsetType:
    if error.kind is Kind.UNCONFIRMED:
        return "find out why the server confirms no COMMIT: a full disk, or replicas that do not answer"
    if error.errno in {TABLE_DENIED, COLUMN_DENIED}:
        with suppress(DatabaseError):
            return await advice_to_grant(lane, "SELECT, INSERT, UPDATE")
    if error.kind is Kind.DEFECT:
        return "correct the problems of the tables first"
    # The message already says what to do if there is no connection.
    return UNSET if error.errno in {2002, 2003} else "check ORBIT_RECEIVER_DSN, and the log of the server"


async def _warnings(transaction: Transaction, *, has_handler: bool, embedded: bool) -> list[tuple[str, str]]:
    """Return the database's problems that do not prevent a start, each with advice."""
    _, tables = await check_database(transaction)
    found = [(one, "nothing, if it was added on purpose; it has no effect") for one in tables.harmless]
    if missing := await check_quarantine(transaction):
        found.append((f"{NO_QUARANTINE.title}: {missing}", NO_QUARANTINE.todo))
    if embedded:  # the application's own account also runs its migrations
        return found
    ((database, roles),) = await transaction.fetch(_ROLES)
    using = "" if roles == "NONE" else f" FOR CURRENT_USER() USING {roles}".replace("%", "%%")
    grants = await transaction.fetch(Statement(f"SHOW GRANTS{using}"))
    more = advice.excess_privileges([row[0] for row in grants], database)
    if has_handler:  # the user's code has the same account, and may delete rows
        more = [one for one in more if one != "DELETE"]
    if more:
        todo = "revoke that unless your own code needs it, so that no mistake can damage the receiver's tables"
        found.append((f"the account may also {', '.join(more)}", todo))
    return found
