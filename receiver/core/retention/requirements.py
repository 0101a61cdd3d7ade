"""Check that the database and Orbit have the privileges and permissions that retention needs."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import NotCommitted
from orbit.mysql.transaction import Transaction
from orbit.protocol.http.permissions import Permission, with_option
from orbit.runtime.settings import SettingsError
from receiver.core.config.retention import RETENTION_VARIABLE
from receiver.core.records import state
from receiver.core.records.grants import read_account
from receiver.core.records.privileges import delete_nothing

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient

_TABLES: Final = ("receiver_inbox", "receiver_task_views", "receiver_quarantine", "receiver_outbox")
_PERMISSIONS: Final = (Permission.QUEUES_MANAGE, Permission.TASKS_READ)


class UnmetRequirement(NamedTuple):
    what: str
    todo: str


async def find_unmet_requirements(client: OrbitClient, lane: Lane) -> list[UnmetRequirement]:
    """Return all that is missing. Raises OrbitError, NotCommitted and CommitUnconfirmed. Safe to cancel."""
    return [*await _unmet_in_orbit(client), *await _unmet_in_database(lane)]


async def check_requirements(client: OrbitClient, lane: Lane) -> None:
    """Raise SettingsError if anything is missing. Also raises what `find_unmet_requirements` does. Safe to cancel."""
    if unmet := await find_unmet_requirements(client, lane):
        problems = ". ".join(f"{requirement.what}; {requirement.todo}" for requirement in unmet)
        raise SettingsError(RETENTION_VARIABLE, f"cannot be applied: {problems}. To keep all tasks, set it to off")


async def _unmet_in_orbit(client: OrbitClient) -> list[UnmetRequirement]:
    granted = await client.get_permissions()
    if lacking := [with_option(permission) for permission in _PERMISSIONS if permission not in granted.permissions]:
        todo = "make a new one with `orbit-admin credentials create`, and add these options"
        return [UnmetRequirement(f"the credential lacks {', '.join(lacking)}", todo)]
    return []


async def _unmet_in_database(lane: Lane) -> list[UnmetRequirement]:
    if denied := [table for table in _TABLES if not await _may_delete(lane, table)]:
        return [UnmetRequirement(f"the account lacks DELETE on {', '.join(denied)}", await advice_to_grant(lane))]
    return []


async def advice_to_grant(lane: Lane | LanePool, privileges: str = "DELETE") -> str:
    """Return the advice that shows how to grant these privileges. Raises NotCommitted. Safe to cancel."""
    account = await lane.read(read_account, budget_s=state.CALL_TIMEOUT_S)
    return f"as an administrator, run: {account.grant(privileges)}"


async def _may_delete(lane: Lane, table: str) -> bool:
    """Run a DELETE that matches no row. information_schema does not show this privilege if a role has it."""
    try:
        await lane.run(partial(Transaction.execute, statement=delete_nothing(table)), budget_s=state.CALL_TIMEOUT_S)
    except NotCommitted as error:
        if error.errno != TABLE_DENIED:
            raise
        return False
    return True
