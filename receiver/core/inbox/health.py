"""Tracks whether the application's database works, like a circuit breaker for the consumer of result events.

In an outage, the consumer pauses, and a probe finds out when the database works again. The pause matters, because a
delivery that fails in the database can cost its event one of a limited number of attempts.

    AVAILABLE ──a COMMIT gets no answer──▶ DOUBTFUL ──an event is stored──▶ AVAILABLE
        │                                     │ three times in a row
        └──the database cannot be used──▶  OUTAGE  ──the probe passes──▶ AVAILABLE

Unanswered COMMITs are counted separately, because a server whose COMMITs wait for a replica, a quorum or its disk still
answers all other statements.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit.backoff import backoff
from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from orbit.protocol.events.event import Event
    from receiver.core.inbox.clock import LeaseClock

DOUBTS: Final = 3
"""So many unconfirmed COMMITs in a row begin an outage. One or two can be broken connections."""
IN_DOUBT_MAX: Final = 1000
"""A bound is needed, because this process never learns of the events that another receiver settles."""
IDLE_S: Final = 30.0
"""If no event was stored for this long, the receiver pings the database. That is one query in the time of a lease."""
FIRST_PROBE_S: Final = 2.0
LONGEST_PROBE_S: Final = 30.0
"""The waits between probes grow from about what a restart of MySQL takes to the time of a lease."""

_log: Final = get_logger("receiver.inbox.health")  # users' filters know this name


class Health:
    """Knows the database's state, and the events whose COMMIT got no answer. Its waits are safe to cancel."""

    def __init__(self, clock: LeaseClock = lease_clock, jitter: Callable[[], float] = random.random) -> None:
        self._clock = clock
        self._jitter = jitter
        self.in_doubt: dict[str, float] = {}
        """The time since which each event has been in doubt, by its id and oldest first."""
        self.outages = 0
        self.reason = ""
        """What an operator must change to end the outage, if that is known."""
        self._outage = asyncio.Event()
        self._unconfirmed_in_a_row = 0
        self._last_unconfirmed_event: Event | None = None
        self._last_unconfirmed_failure: CommitUnconfirmed | NotCommitted | None = None
        self._probes = 0
        """The number of probes since an event was last stored."""
        self._idle = True

    @property
    def outage(self) -> bool:
        return self._outage.is_set()

    @property
    def oldest_doubt_s(self) -> float:
        return self._clock.now() - next(iter(self.in_doubt.values())) if self.in_doubt else 0.0

    def record_failed(self, failure: CommitUnconfirmed | NotCommitted) -> None:
        """Begin an outage for a failure that would hit every event."""
        if failure.kind is Kind.CONFIGURATION and failure.reason:
            self.reason = failure.reason
        if not self.outage:
            fields = {"errno": failure.errno, "kind": str(failure.kind), "reason": str(failure)}
            _log.warning("database unavailable", **fields, paused=True)
            self._begin_outage()

    def record_unconfirmed(self, event: Event, failure: CommitUnconfirmed | NotCommitted) -> None:
        """Record a failure after which it is unknown whether `event` is committed.

        The events of one transaction are all reported with the same `failure` object, which counts as one COMMIT.
        """
        if len(self.in_doubt) < IN_DOUBT_MAX:
            self.in_doubt.setdefault(event.event_id, self._clock.now())
        if failure is not self._last_unconfirmed_failure:
            self._unconfirmed_in_a_row += 1
        self._last_unconfirmed_event, self._last_unconfirmed_failure = event, failure
        if self._unconfirmed_in_a_row >= DOUBTS and not self.outage:
            _log.warning("database does not confirm commits", unconfirmed=self._unconfirmed_in_a_row, paused=True)
            self._begin_outage()

    def record_stored(self, event_ids: Iterable[str]) -> None:
        """Record that events were committed. This proves that the database works, and also ends any doubt about them.

        Only this makes the waits between probes short again, and a passed probe does not. Otherwise, a database that
        passes the probe but fails every event would be resumed again and again, and cost many events an attempt.
        """
        self._idle, self._probes, self._unconfirmed_in_a_row = False, 0, 0
        self.record_settled(event_ids)

    def record_settled(self, event_ids: Iterable[str]) -> None:
        """Record that these events are no longer in doubt, and nothing about the database."""
        for event_id in event_ids if self.in_doubt else ():
            self.in_doubt.pop(event_id, None)

    async def until_outage(self, ping: Callable[[], Awaitable[object]]) -> None:
        """Wait until an outage begins.

        While no events are stored, call `ping` now and then, so that an outage is noticed before it costs the next
        event an attempt.
        """
        while not self.outage:
            self._idle = True
            with suppress(TimeoutError):
                async with asyncio.timeout(IDLE_S):
                    await self._outage.wait()
            try:
                if self._idle and not self.outage:
                    await ping()
            except NotCommitted as error:
                self.record_failed(error)

    async def until_available(self, probe: Callable[[Event | None, int], Awaitable[bool]]) -> None:
        """Call `probe` with exponential backoff until it returns true, and then end the outage.

        `probe` gets the last event that was in doubt, if any, and the number of the probe for its log. A probe must
        test a COMMIT. If the inbox has no row to test that with, it stores this event instead.
        """
        while True:
            # Unlike `asyncio.sleep`, this also counts the time during which the machine is suspended.
            await self._clock.sleep(probe_delay(self._probes, jitter=self._jitter()))
            self._probes += 1
            if await probe(self._last_unconfirmed_event, self._probes):
                break
        self._unconfirmed_in_a_row, self.reason = 0, ""
        self._outage.clear()
        _log.info("database available again", probes=self._probes)

    def _begin_outage(self) -> None:
        self.outages += 1
        self._outage.set()


def probe_delay(probes: int, *, jitter: float) -> float:
    return backoff(probes, FIRST_PROBE_S, LONGEST_PROBE_S, jitter=jitter)
