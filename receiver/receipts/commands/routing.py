"""The check of `receiver doctor` for models that Django writes to another database than the receiver's."""

from __future__ import annotations

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from receiver.core.command.check import Check, CheckState
from receiver.core.records.access import RowReader
from receiver.core.records.privileges import select_any
from receiver.core.records.schema import receiver_messages
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.settings import SETTINGS_ERRORS
from receiver.django.config import load_alias_dsn
from receiver.django.installed import is_django_app_ready
from receiver.receipts.retention.databases import has_own_receiver


async def check_routing() -> list[Check]:
    """Warn of each such database, unless its keys show that the project passes its connection. Safe to cancel."""
    if not is_django_app_ready():
        return []
    from receiver.django.routing import describe_routed_writes, may_have_messages, routed_writes

    checks = []
    for alias, models in routed_writes().items():
        if may_have_messages(alias) and await _has_keys(alias):
            detail = f"{alias!r} has keys of first_time; only calls that pass its connection cover its rows"
            checks.append(Check(CheckState.OK, "routers", detail))
        else:
            checks.append(Check(CheckState.WARNING, "routers", *describe_routed_writes(alias, models)))
    return checks


async def _has_keys(alias: str) -> bool:
    try:
        async with Lane(load_alias_dsn(alias), name="receiver-doctor") as lane:
            keys = await RowReader(lane, {}, CALL_TIMEOUT_S).fetch(select_any(receiver_messages.name))
            return bool(keys) and not await has_own_receiver(lane)
    except (DatabaseError, *SETTINGS_ERRORS):
        return False
