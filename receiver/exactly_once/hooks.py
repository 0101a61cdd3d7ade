"""The part of `exactly_once` in the core's work: two hooks on the event's path, and the notice of a discard."""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any

from receiver import features
from receiver.core.feature import Feature

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from orbit.sdk import OrbitClient
    from receiver.core.consume.deliveries import RetryRules
    from receiver.core.consume.reporting import ExceptionFields
    from receiver.core.inbox.queue import Observer
    from receiver.core.quarantine.rows import Quarantine
    from receiver.core.restore.fence import Fence


class Hooks(Feature):
    def queue_observer(self, handler: object, transactions: int) -> Observer | None:
        """Slow this process's worker down while too many bodies wait to run.

        A worker only hands such a task back, so it can take them faster than the inbox runs them.
        """
        app: Any = features.app_for(handler)
        if app is None or not app.has_bodies:
            return None
        from receiver.app.gate import gate_of
        from receiver.exactly_once.back_pressure import BackPressure

        gate_of(app).back_pressure = back_pressure = BackPressure(transactions)
        return back_pressure

    def retry_rules(
        self, client: OrbitClient, quarantine: Quarantine, fence: Fence, fields: ExceptionFields
    ) -> RetryRules:
        from receiver.exactly_once.own_retries import OwnRetries

        return OwnRetries(client, quarantine, fence, fields)

    @asynccontextmanager
    async def discarding(
        self, quarantine: Quarantine, delivery_ids: Sequence[str], fence: Fence
    ) -> AsyncIterator[None]:
        """Discard the bodies first, because each may need a notice to Celery in the transaction that discards it."""
        from orbit.protocol.errors import InvalidJSON, InvalidValue
        from receiver.exactly_once.giving_up import give_up

        async for delivery_id, event in quarantine.open_hand_backs(delivery_ids):
            with suppress(InvalidJSON, InvalidValue):  # a malformed message gets no notice
                await give_up(quarantine, fence, delivery_id, event)
        yield
