"""The part of flows in the core's work."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from receiver import features
from receiver.core.feature import Feature

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.protocol.events.event import Event
    from orbit.sdk import OrbitClient
    from receiver.core.consume.services import Services
    from receiver.core.observe.survey import Examination
    from receiver.core.quarantine.rows import Quarantine
    from receiver.core.restore.checks import ReplayCheck
    from receiver.core.retention.cleaner import Cleaner
    from receiver.core.settings import ConsumeSettings


class Hooks(Feature):
    def add_services(self, services: Services) -> None:
        """Only with an App as the handler does a task's stored state prove that its result function has committed."""
        settings, client, database = services.settings, services.client, services.database
        if features.app_for(settings.handler) is None:
            return
        from receiver.flows.checks import JoinChecker
        from receiver.flows.derived_tasks import compare_derived_tasks
        from receiver.outbox.service import RelayService

        services.monitor.service(RelayService).check_blocked = JoinChecker(
            database.lanes,
            settings.credentials.queue_id,
            lambda: [settings.consumer_name, *database.admission.earlier_names],
            partial(compare_derived_tasks, client, database.lanes),
        ).check_due

    def cleaner(self) -> Cleaner:
        from receiver.flows.retention.cleaner import FlowsCleaner

        return FlowsCleaner()

    async def after_discard(self, quarantine: Quarantine, delivery_ids: Sequence[str]) -> None:
        from receiver.flows.repairs import notify_of_discards

        await notify_of_discards(quarantine, delivery_ids)

    async def replay_check(self, client: OrbitClient, lanes: LanePool, settings: ConsumeSettings) -> ReplayCheck | None:
        from receiver.flows.derived_tasks import compare_tasks_of

        async def compare(events: Sequence[Event], *, is_their_turn: bool, accepts_lost_rows: bool) -> int:
            return await compare_tasks_of(client, lanes, events)

        return None if settings.handler is None else compare

    async def after_replay(self, client: OrbitClient, lanes: LanePool) -> tuple[int, int]:
        from receiver.flows.derived_tasks import compare_after_replay

        return await compare_after_replay(client, lanes)

    async def examine(self, examination: Examination) -> None:
        from receiver.flows.survey import examine

        await examine(examination)

    async def dismiss(self, settings: ConsumeSettings, client: OrbitClient, lane: Lane) -> list[str]:
        from receiver.flows.survey import dismiss

        return await dismiss(settings, client, lane)
