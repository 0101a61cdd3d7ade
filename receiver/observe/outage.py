"""Outages of the database: the consumer pauses, and regular tests find out when the database works again.

An outage begins when an event fails because the database cannot be used. It also begins after several COMMITs in a row
without an answer, because a server that waits for a replica, a quorum or its disk can do everything except commit.

The wait between tests grows during an outage. If no event was stored since the last outage, it continues to grow in the
next one. Otherwise, a database that passes the test but fails every event would cost many events an attempt.
"""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger
from receiver.inbox.policy import probe_delay
from receiver.observe.breaker import Breaker
from receiver.setup.startup import DatabaseRefused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Never

    from orbit.protocol.events.event import Event

DOUBTS: Final = 3
"""An outage begins after this many unconfirmed results in a row, without a stored event between them."""

LOOK_S: Final = 30.0
"""If no event was stored for so long, the database is asked whether it answers."""

_log: Final = get_logger(__name__)


class Outage:
    """Knows whether there is an outage. Use it in one event loop."""

    def __init__(
        self,
        *,
        sleep: Callable[[float], Awaitable[None]] = lease_clock.sleep,
        jitter: Callable[[], float] = random.random,
        look_s: float = LOOK_S,
    ) -> None:
        """The arguments are for tests."""
        self._look_s = look_s
        self._idle = True
        self._sleep = sleep
        self._jitter = jitter
        self._began = asyncio.Event()
        self._probes = 0
        self._doubts = 0
        self._abandoned: int | None = None  # the connection of the last COMMIT without an answer
        self.in_doubt: Event | None = None
        self.breaker = Breaker()
        """A broken handler is not an outage: the consumer goes on."""

    @property
    def lasts(self) -> bool:
        """Whether there is an outage now."""
        return self._began.is_set()

    def begin(self, failure: CommitUnconfirmed | NotCommitted | None = None) -> None:
        """Record that the database cannot be used. The first `failure` is logged, and stands for all that follow."""
        if failure is not None and not self.lasts:
            _log.warning(
                "database unavailable",
                errno=failure.errno,
                kind=str(failure.kind),
                reason=failure.reason or None,
                paused=True,
            )
        self._began.set()

    def doubt(self, event: Event, failure: CommitUnconfirmed | NotCommitted) -> None:
        """Record a failure after which it is unknown whether `event` was committed. The event is tried again later.

        Several events with the same COMMIT all report it, but it only counts once.
        """
        self.in_doubt = event
        if isinstance(failure, CommitUnconfirmed):
            if failure.connection_id == self._abandoned:
                return
            self._abandoned = failure.connection_id
        self._doubts += 1
        if self._doubts >= DOUBTS and not self.lasts:
            _log.warning("database does not confirm commits", unconfirmed=self._doubts, paused=True)
            self.begin()

    def stored(self) -> None:
        """Record that an event was stored, so the database works. The next outage begins with a short wait."""
        self._idle = False
        self._probes = 0
        self._doubts = 0

    async def watch(
        self,
        check: Callable[[], Awaitable[None]],
        *,
        look: Callable[[], Awaitable[object]],
        pause: Callable[[], None],
        resume: Callable[[], None],
    ) -> Never:
        """In each outage, call `pause`, then `check` regularly until it succeeds, and then `resume`. Runs for ever.

        `check` raises NotCommitted, CommitUnconfirmed or DatabaseRefused while no event can be stored.
        While no events come, `look` is called now and then. If it raises NotCommitted, an outage begins. Safe to
        cancel.
        """
        while True:
            await self._beginning(look)
            pause()
            while True:
                await self._sleep(probe_delay(self._probes, jitter=self._jitter()))
                self._probes += 1
                if await self._passes(check):
                    break
            self._doubts = 0
            self._began.clear()
            resume()
            _log.info("database available again", probes=self._probes)

    async def _beginning(self, look: Callable[[], Awaitable[object]]) -> None:
        """Wait for an outage. Without events, nothing else would notice it before the next event loses an attempt."""
        while not self.lasts:
            self._idle = True
            try:
                async with asyncio.timeout(self._look_s):
                    await self._began.wait()
            except TimeoutError:
                if self._idle:
                    await self._look(look)

    async def _look(self, look: Callable[[], Awaitable[object]]) -> None:
        try:
            await look()
        except NotCommitted as error:
            self.begin(error)

    async def _passes(self, check: Callable[[], Awaitable[None]]) -> bool:
        try:
            await check()
        except (NotCommitted, CommitUnconfirmed) as error:
            _log.warning(
                "database still unavailable",
                errno=error.errno,
                kind=str(error.kind),
                reason=error.reason or None,
                probes=self._probes,
            )
        except DatabaseRefused as error:
            _log.error("database refused", reason=str(error), probes=self._probes)
        else:
            return True
        return False
