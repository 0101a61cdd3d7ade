"""The part of `once` and `first_time` in the core's work."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.runtime.variables import VARIABLES
from receiver.core.feature import Feature

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.core.command.check import Check
    from receiver.core.restore.checks import ReplayCheck
    from receiver.core.retention.cleaner import Cleaner
    from receiver.core.settings import ConsumeSettings


class Hooks(Feature):
    def cleaner(self) -> Cleaner:
        from receiver.receipts.retention.cleaner import ReceiptsCleaner

        return ReceiptsCleaner()

    async def replay_check(self, client: OrbitClient, lanes: LanePool, settings: ConsumeSettings) -> ReplayCheck | None:
        from receiver.receipts.lost_rows import LostRows

        lost_rows = LostRows(client, lanes, settings)
        return lost_rows.hold if await lost_rows.is_database_of_tasks() else None

    async def diagnose(self, lane: Lane, settings: ConsumeSettings | None, *, subscribed: bool) -> list[Check]:
        from receiver.receipts.commands.routing import check_routing

        return await check_routing()

    def diagnose_without_orbit(self) -> AsyncIterator[Check] | None:
        from receiver.receipts.commands.doctor import diagnose_first_time
        from receiver.receipts.commands.without_orbit import database_has_orbit, settings_have_orbit

        return None if settings_have_orbit() or database_has_orbit() else diagnose_first_time(VARIABLES)
