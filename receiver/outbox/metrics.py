"""The metrics of the outbox, with those of its blocked rows."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.errors import DatabaseError
from orbit.runtime import metrics
from orbit.runtime.recent import CachedValue
from receiver.core.observe.monitor import COUNT_INTERVAL_S, DATABASE_TIMEOUT_S
from receiver.core.observe.service import Service
from receiver.core.records.outbox.rows import Outbox, OutboxSummary
from receiver.flows.reading import FlowOverview, FlowReader

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from prometheus_client.metrics_core import Metric

    from orbit.mysql.pool import LanePool
    from receiver.outbox.relay import Relay


class OutboxMetrics(Service):
    def __init__(self, relay: Relay, lanes: LanePool, queue_id: str) -> None:
        self._relay = relay
        self._outbox = Outbox(lanes, queue_id, budget_s=DATABASE_TIMEOUT_S)
        self._flows = FlowReader(lanes, queue_id, budget_s=DATABASE_TIMEOUT_S)
        self._state = CachedValue(self._read_state, every_s=COUNT_INTERVAL_S)

    async def metrics(self, database_answers: Callable[[], Awaitable[bool]]) -> bytes:
        return metrics.text(self._metrics(await self._state.get() if await database_answers() else None))

    async def close(self) -> None:
        await self._state.close()

    async def _read_state(self) -> tuple[OutboxSummary, FlowOverview] | None:
        """Count the outbox's tasks and the flows, or return None if a query fails."""
        try:
            # The metrics only need counts, so no flow's details are read.
            summary, flows = await self._outbox.summary(), await self._flows.overview(described=0)
        except DatabaseError:
            return None
        return summary or OutboxSummary(), flows or FlowOverview()

    def _metrics(self, outbox_state: tuple[OutboxSummary, FlowOverview] | None) -> Iterator[Metric]:
        yield metrics.counter(
            "receiver_outbox_submitted_total",
            "Outbox tasks that Orbit has accepted from this instance. A resent task counts twice.",
            self._relay.submitted,
        )
        if outbox_state is not None:
            summary, flows = outbox_state
            yield metrics.gauge(
                "receiver_outbox_tasks",
                "Tasks in the outbox that are not submitted, of all instances.",
                {"waiting": summary.waiting, "refused": summary.refused},
                "state",
            )
            yield metrics.gauge(
                "receiver_outbox_oldest_waiting_seconds",
                "Age of the oldest waiting task, excluding the time for which a delayed one lets others pass."
                " A task with `after` counts while its check is overdue.",
                max(summary.behind_s, flows.unchecked_s),
            )
            yield metrics.gauge(
                "receiver_outbox_changed_tasks",
                "Tasks that had other arguments in a replay, and wait for a person.",
                len(summary.changed.keys),
            )
            yield metrics.gauge(
                "receiver_flows",
                "Chords and tasks with `after` that are not over, of all instances.",
                {
                    "waiting": flows.waiting,
                    "held": len(flows.held),
                    "failed": len(flows.failed),
                    "lost": len(flows.lost),
                },
                "state",
            )
