"""Check that the database and Orbit have the tables, indexes, privileges and permissions that retention needs."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.errors import NO_SUCH_TABLE, TABLE_DENIED, NotCommitted
from orbit.mysql.statement import Statement
from orbit.mysql.transaction import Transaction
from orbit.protocol.http.permissions import Permission, with_option
from orbit.runtime.settings import SettingsError
from receiver.core.config.retention import RETENTION_VARIABLE
from receiver.core.records import event_sql, state
from receiver.core.records.access import RowReader
from receiver.core.records.privileges import delete_nothing
from receiver.core.setup.binding import none_if_unsupported

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient

_TABLES: Final = ("receiver_inbox", "receiver_task_views", "receiver_quarantine", "receiver_outbox")
_INDEXES: Final = {"by_time": event_sql.CREATE_TIME_INDEX, "by_task": event_sql.CREATE_TASK_INDEX}
_PERMISSIONS: Final = (Permission.QUEUES_MANAGE, Permission.TASKS_READ)
_ACCOUNT: Final = Statement("SELECT DATABASE(), CURRENT_USER()")


class UnmetRequirement(NamedTuple):
    what: str
    todo: str


_OLD_NODE: Final = UnmetRequirement("Orbit's node is too old to remove tasks for a receiver", "upgrade all nodes")


async def find_unmet_requirements(client: OrbitClient, lane: Lane) -> list[UnmetRequirement]:
    """Return all that is missing. Raises OrbitError, NotCommitted and CommitUnconfirmed. Safe to cancel."""
    return [*await _unmet_in_orbit(client), *await _unmet_in_database(lane)]


async def check_requirements(client: OrbitClient, lane: Lane) -> None:
    """Raise SettingsError if anything is missing. Also raises what `find_unmet_requirements` does. Safe to cancel."""
    if unmet := await find_unmet_requirements(client, lane):
        problems = ". ".join(f"{requirement.what}; {requirement.todo}" for requirement in unmet)
        raise SettingsError(RETENTION_VARIABLE, f"cannot be applied: {problems}. To keep all tasks, set it to off")


async def _unmet_in_orbit(client: OrbitClient) -> list[UnmetRequirement]:
    if (granted := await none_if_unsupported(client.get_permissions())) is None:
        return [_OLD_NODE]
    if lacking := [with_option(permission) for permission in _PERMISSIONS if permission not in granted.permissions]:
        todo = "make a new one with `orbit-admin credentials create`, and add these options"
        return [UnmetRequirement(f"the credential lacks {', '.join(lacking)}", todo)]
    # A node that does not know this request cannot remove old tasks.
    return [_OLD_NODE] if await none_if_unsupported(client.get_removal(client.credentials.queue_id)) is None else []


async def _unmet_in_database(lane: Lane) -> list[UnmetRequirement]:
    unmet = []
    fetch = RowReader(lane, {}, state.CALL_TIMEOUT_S).fetch
    errors = {table: await _try_delete(lane, table) for table in _TABLES}
    if missing := [table for table, errno in errors.items() if errno == NO_SUCH_TABLE]:
        unmet.append(UnmetRequirement(f"the database lacks {', '.join(missing)}", "run: receiver migrate"))
    if denied := [table for table, errno in errors.items() if errno == TABLE_DENIED]:
        unmet.append(UnmetRequirement(f"the account lacks DELETE on {', '.join(denied)}", await advice_to_grant(lane)))
    if obstacle := await state.why_unusable(lane):
        unmet.append(UnmetRequirement(obstacle, "run `receiver migrate`, and let the account use the table"))
    indexes = dict(await fetch(event_sql.INDEXES))
    return unmet + [
        UnmetRequirement(f"receiver_inbox lacks the index {name}", f"as an administrator, run: {create}")
        for name, create in _INDEXES.items()
        if name not in indexes
    ]


async def advice_to_grant(lane: Lane | LanePool, privileges: str = "DELETE") -> str:
    """Return the advice that shows how to grant these privileges. Raises NotCommitted. Safe to cancel."""
    ((database, account),) = await RowReader(lane, {}, state.CALL_TIMEOUT_S).fetch(_ACCOUNT)
    user, _, host = account.rpartition("@")
    return f"as an administrator, run: GRANT {privileges} ON {_quote(database)}.* TO {_quote(user)}@{_quote(host)}"


def _quote(name: str) -> str:
    return f"`{name.replace('`', '``')}`"


async def _try_delete(lane: Lane, table: str) -> int | None:
    """Run a DELETE that matches no row. Return MySQL's error number if the table is missing or denied, or else None.

    Unlike reading the list of grants, this also covers roles and wildcards.
    """
    try:
        await lane.run(partial(Transaction.execute, statement=delete_nothing(table)), budget_s=state.CALL_TIMEOUT_S)
    except NotCommitted as error:
        if error.errno not in {NO_SUCH_TABLE, TABLE_DENIED}:
            raise
        return error.errno
    return None
