"""The health of a runner, calculated from facts and their times. So it also becomes false if the event loop hangs."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from orbit.protocol.limits import Limits

HEARTBEATS_MISSED: Final = 2
"""After this many heartbeats without an answer, a runner is not healthy."""


@dataclass(frozen=True, slots=True)
class Health:
    """A runner's health at one moment. If it is not healthy, `reasons` explains why.

    `stalled` is the reason, if there is one, that calls for a restart. An Orbit that does not answer is no such reason.
    """

    healthy: bool
    reasons: tuple[str, ...] = ()
    stalled: str | None = None


class HealthTracker:
    """The facts that determine the health. The event loop writes them, and any thread can read the result."""

    def __init__(self, limits: Limits, clock: Callable[[], float] = time.monotonic) -> None:
        self._limits = limits
        self._clock = clock
        self._waiting_since: float | None = None
        self._acknowledged_at: float | None = None
        self._deaf: str | None = None
        self._ended: str | None = "it has not been started"
        self._blocked_since: float | None = None
        self._no_slot: Callable[[], str | None] = lambda: None

    def blocked(self, *, now: bool) -> None:
        """The event loop has stopped answering, or answers again."""
        self._blocked_since = self._clock() if now else None

    def begun(self, no_slot: Callable[[], str | None] = lambda: None) -> None:
        """The runner was started. `no_slot` returns why no handler can run any more."""
        self._no_slot = no_slot
        self._ended = None
        self._waiting_since = self._clock()

    def welcomed(self) -> None:
        """A session got its welcome. Its first heartbeat is not answered yet."""
        self._waiting_since = None
        self._acknowledged_at = self._clock()

    def acknowledged(self) -> None:
        """Orbit answered a heartbeat, and the tasks of this session are running."""
        self._acknowledged_at = self._clock()
        self._deaf = None

    def deafened(self, part: str) -> None:
        """One task of the session has ended unexpectedly: a listener, or the heartbeat."""
        self._deaf = part

    def lost(self) -> None:
        """The session has ended."""
        self._acknowledged_at = None
        self._waiting_since = self._clock()

    def ended(self, why: str) -> None:
        """The runner has ended."""
        self._ended = why

    def judge(self) -> Health:
        """Return the current health."""
        if self._ended is not None:
            return Health(healthy=False, reasons=(self._ended,))
        now = self._clock()
        stalled, blocked_since = self._no_slot(), self._blocked_since
        if blocked_since is not None and now - blocked_since > HEARTBEATS_MISSED * self._limits.heartbeat_s:
            stalled = f"the worker's event loop has been blocked for {now - blocked_since:.0f} s"
        reasons = [] if stalled is None else [stalled]
        if self._deaf is not None:
            reasons.append(f"the session's task for {self._deaf} has ended unexpectedly")
        waiting_since, acknowledged_at = self._waiting_since, self._acknowledged_at
        if waiting_since is not None and now - waiting_since > self._limits.handshake_s:
            reasons.append(f"no welcome for {now - waiting_since:.0f} s")
        if acknowledged_at is not None and now - acknowledged_at > HEARTBEATS_MISSED * self._limits.heartbeat_s:
            reasons.append(f"no answer to a heartbeat for {now - acknowledged_at:.0f} s")
        return Health(healthy=not reasons, reasons=tuple(reasons), stalled=stalled)
