"""Notice that the cause of failed events is repaired, so that they need not wait for hours until their next attempt.

A restart may bring new code, so it makes all of them due. After that, the receiver now and then reads one event of each
cause from Orbit and tries it without a delivery. If that is stored, the others of its cause become due. Neither way
uses an attempt.
"""

from __future__ import annotations

import asyncio
import random
import time
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger
from orbit.sdk import OrbitError
from receiver.consume.deliveries import counts_against_handler, report_stored
from receiver.inbox.access import if_migrated
from receiver.inbox.decision import Acknowledge
from receiver.inbox.outcome import HandlerFailed
from receiver.inbox.queue import Entry
from receiver.observe.backlog import DISCARDED
from receiver.restore.deliveries import discarded_in_orbit, frozen
from receiver.setup.binding import unless_older

if TYPE_CHECKING:
    from typing import Never

    from orbit.sdk import OrbitClient
    from receiver.inbox.queue import InboxQueue
    from receiver.observe.tally import Tally
    from receiver.quarantine.rows import Quarantine

EVERY_S: Final = 15.0
CAUSES: Final = 16
"""Each round tries at most this many causes. If there are more, it chooses at random."""

_log: Final = get_logger(__name__)


class EarlyRetry:
    """Retries one receiver's failed events before their next attempt is due.

    An older node refuses these requests. No harm is done, because it does not delay failed deliveries either.
    """

    def __init__(
        self, client: OrbitClient, subscription_id: str, queue: InboxQueue, quarantine: Quarantine, tally: Tally
    ) -> None:
        self._quarantine = quarantine
        self._client = client
        self._subscription_id = subscription_id
        self._queue = queue
        self._tally = tally

    async def start(self) -> None:
        """Make all failed events due, because a restart may bring repaired code. Safe to cancel.

        An error of Orbit is ignored, because `run` notices a repair too.
        """
        with suppress(OrbitError):
            await self._make_due(None)

    async def run(self) -> Never:
        """Try one failed event of each cause every EVERY_S seconds, and copy Orbit's discards into the quarantine.

        Safe to cancel.
        """
        failing = True
        while True:
            await asyncio.sleep(EVERY_S)
            try:
                # The quarantine has the failures of all receivers, so Orbit is left alone while there are none.
                kept = await if_migrated(self._quarantine.open_ids())
                failing = (failing or kept != set()) and await self._round()
                if kept:  # copy Orbit's discards, for readers of the quarantine that do not ask Orbit
                    await self._quarantine.discard(*await discarded_in_orbit(self._client, self._subscription_id, kept))
            except (OrbitError, DatabaseError) as error:
                if isinstance(error, OrbitError) and not error.temporary:  # other lines report an outage
                    _log.warning("failed events not tried early", reason=str(error))

    async def _round(self) -> bool:
        """Try one event of each cause. Return whether any were waiting."""
        failures = await unless_older(self._client.list_failures(self._subscription_id))
        groups = [one for one in failures.causes if one.waiting and one.cause != DISCARDED] if failures else []
        if not groups or self._queue.health.outage:
            return bool(groups)
        if not (await self._client.get_subscription(self._subscription_id)).enabled:
            return True  # who pauses a subscription expects that nothing is stored
        causes = {one.event_id: one.cause for one in random.sample(groups, min(CAUSES, len(groups)))}
        begun, deadline = time.monotonic(), lease_clock.now() + EVERY_S
        entries = [
            Entry(event=event, deadline=deadline, low_priority=True, largest_group=1)
            async for event in frozen(self._client, self._subscription_id, list(causes))
        ]
        repaired = []
        async with aclosing(self._queue.put(entries)) as decisions:
            async for decision, decided in decisions:
                if isinstance(decision, Acknowledge):
                    report_stored(self._tally, decision, decided, begun)
                    repaired += [causes[one.event.event_id] for one in decided]
                elif isinstance(decision.error, HandlerFailed) and counts_against_handler(decision.error):
                    self._tally.handler_failed(decision.error.cause, new=False)
        for cause in repaired:
            await self._make_due(cause)
        return True

    async def _make_due(self, cause: str | None) -> None:
        if count := await self._client.retry_failed(self._subscription_id, cause=cause):
            _log.info("failed events are due", count=count, cause=cause)
