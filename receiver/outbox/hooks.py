"""The outbox's part in the core's work."""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.core.feature import Feature

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from receiver.core.command.check import Check
    from receiver.core.consume.services import Services
    from receiver.core.observe.survey import Examination
    from receiver.core.settings import ConsumeSettings


class Hooks(Feature):
    def add_services(self, services: Services) -> None:
        from receiver.outbox.service import RelayService

        services.add(relay := RelayService(services))
        if services.has_metrics:
            from receiver.outbox.metrics import OutboxMetrics

            services.add(OutboxMetrics(relay, services.database.lanes, services.settings.credentials.queue_id))

    async def examine(self, examination: Examination) -> None:
        from receiver.outbox.survey import examine

        await examine(examination)

    async def diagnose(self, lane: Lane, settings: ConsumeSettings | None, *, subscribed: bool) -> list[Check]:
        from receiver.outbox.doctor import check_outbox

        return [check async for check in check_outbox(lane, settings if subscribed else None)]
