"""Find out which of the optional tabs can have content. A page whose tab is hidden still answers at its address."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from orbit.mysql.errors import DatabaseError
from orbit.protocol.http.permissions import Permission
from orbit.sdk import OrbitError
from receiver.celery.beat.status import BeatStore
from receiver.core.records.access import RowReader
from receiver.core.records.privileges import select_any
from receiver.core.records.schema import receiver_outbox
from receiver.tracking.reader import QUERY_TIMEOUT_S

if TYPE_CHECKING:
    from receiver.dashboard.request import Connections


async def read_tabs(connections: Connections) -> set[str]:
    """Return the names of these tabs. An outage leaves some out, as their pages would fail too. Safe to cancel."""
    settings, client, lanes, *_ = connections
    tabs = set()
    with suppress(OrbitError, DatabaseError, TimeoutError):
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            # A task that waits for others is a row of the outbox.
            if await RowReader(lanes, {}, QUERY_TIMEOUT_S).fetch(select_any(receiver_outbox.name)):
                tabs.add("Flows")
            if await BeatStore(lanes, settings.scope, budget_s=QUERY_TIMEOUT_S).lease():
                tabs.add("Schedules")
            if connections.lookup_error is not None:
                return tabs
            permissions = (await client.get_permissions()).permissions
            if Permission.TASKS_READ in permissions:
                tabs.add("Workers")
            if Permission.SCHEDULES_MANAGE in permissions and (await client.list_schedules(limit=1)).schedules:
                tabs.add("Schedules")
    return tabs
