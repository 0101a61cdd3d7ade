"""Delete the old messages of `first_time` in a Django project's other databases, each with its own account."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.checks.server import read_facts
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from receiver.core.records.catalog import read_visible_tables
from receiver.core.records.schema import receiver_inbox, receiver_messages
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.repair import RepairRefused
from receiver.core.settings import SETTINGS_ERRORS
from receiver.django.config import load_alias_dsn
from receiver.django.installed import is_django_app_ready
from receiver.receipts.retention.messages import OldMessages

if TYPE_CHECKING:
    from datetime import timedelta


def other_aliases() -> list[str]:
    """Return the aliases of the databases that can have messages, besides the receiver's. No I/O."""
    if not is_django_app_ready():
        return []
    from django.db import connections

    from receiver.django.routing import declared_replicas, may_have_messages

    aliases = set(filter(may_have_messages, connections))
    return sorted(aliases - declared_replicas()) if aliases else []


async def remove_messages_in(alias: str, period: timedelta, *, dry_run: bool = False) -> int:
    """Delete a database's old messages, and return their number. Raises RepairRefused. Safe to cancel and repeat."""
    try:
        async with Lane(load_alias_dsn(alias), name="receiver-prune") as lane:
            messages = OldMessages(lane, period)
            if not await has_messages(lane) or not await messages.exist() or not await may_prune(lane):
                return 0
            return await (messages.count() if dry_run else messages.remove(partial(lane.run, budget_s=CALL_TIMEOUT_S)))
    except DatabaseError as error:
        reason = "its account lacks DELETE on receiver_messages" if error.errno == TABLE_DENIED else str(error)
    except SETTINGS_ERRORS as error:
        reason = str(error)
    raise RepairRefused(f"any old messages in DATABASES[{alias!r}] stay: {reason}")


def describe_database(alias: str) -> str:
    """The empty alias stands for the receiver's database."""
    return f"DATABASES[{alias!r}]" if alias else "the receiver's database"


async def has_messages(lane: Lane) -> bool:
    """Whether a project's other database has their table. If its account sees none, `first_time` cannot write there."""
    return receiver_messages.name in await lane.read(read_visible_tables, budget_s=CALL_TIMEOUT_S)


async def may_prune(lane: Lane) -> bool:
    """Whether we may delete messages in this database, which is not the receiver's."""
    return not (await has_own_receiver(lane) or await _is_read_only(lane))


async def has_own_receiver(lane: Lane) -> bool:
    """Whether the database has an inbox. Its keys are then the receiver's own, or those of another application."""
    return receiver_inbox.name in await lane.read(read_visible_tables, budget_s=CALL_TIMEOUT_S)


async def _is_read_only(lane: Lane) -> bool:
    """An administrator's account could delete on a replica despite `read_only`, which would stop its replication."""
    facts = await lane.read(read_facts, budget_s=CALL_TIMEOUT_S)
    return facts.get("read_only") == "ON"
