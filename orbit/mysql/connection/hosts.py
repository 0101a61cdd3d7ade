"""Which host of a DSN is the primary. All lanes of a pool share what one of them has learned.

The primary of a replicated database can change at any time, and its old server does not tell everybody. It refuses
writes with an error, but it still answers reads. A server that is cut off from the others does even less: it accepts
writes, and only never confirms a COMMIT. So one lane can find the new primary while the others still use the old one,
and read there what is no longer true.

    normal ── a connection was lost ──► suspicious: the next connection begins a new generation, and all lanes follow
    normal ── a COMMIT got no answer ──► doubtful: once a second, a lane looks for another primary
    doubtful ── a change was confirmed, or another primary was found ──► normal
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

LOOK_S: Final = 1.0
"""While no COMMIT is confirmed, one lane looks for another primary in each such time."""

TRUSTED_S: Final = 5.0
"""For so long, a lane reads without asking again whether its server is the primary."""

_log: Final = logging.getLogger(__name__)


class PrimaryCheck(NamedTuple):
    """When a lane last asked whether its server is the primary, and what `Hosts.primary` was then."""

    at: float = 0.0
    primary: str | None = None


class Hosts:
    """The hosts of one DSN. Use it in one event loop. Times are in seconds of the loop's clock. No I/O.

    `admit` gets a transaction on each connection before a lane uses it, and raises NotCommitted to refuse it. `guard`
    gets each transaction of `Lane.run` before its work does, and can give it a precondition.
    """

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        *,
        admit: Callable[[Any], Awaitable[None]] | None = None,
        guard: Callable[[Any], None] | None = None,
    ) -> None:
        self.addresses = tuple(addresses)
        self.admit = admit
        self.guard = guard
        self.generation = 0
        """Connections of an older generation must not be used any more."""
        self.primary: str | None = None
        """The id of the last server that a new connection has found writable. One address can lead to several."""
        self._first = 0
        self._suspicious = False
        self._doubtful = False
        self._look_at = 0.0

    def outdated(self, generation: int, now: float) -> bool:
        """Whether a connection should be replaced before its next transaction."""
        return generation != self.generation or self._looks(now)

    def needs_check(self, last: PrimaryCheck, now: float, *, writes: bool) -> bool:
        """Whether a lane must first ask if its server is still the primary.

        A write usually finds that out by failing. But once another lane has reached another primary, even a writing
        transaction must not begin on the old one, where it could read rows that this process has already replaced.
        """
        return last.primary != self.primary or (not writes and now - last.at > TRUSTED_S)

    def order(self, now: float) -> list[int]:
        """The positions of the hosts in the order in which to try them: the last primary first, or last if in doubt."""
        first = self._first
        if self._looks(now):
            self._look_at = now + LOOK_S
            self._suspicious = True
            first += 1
        return [(first + turn) % len(self.addresses) for turn in range(len(self.addresses))]

    def found(self, position: int, generation: int) -> bool:
        """Record that the host at this position accepts writes. `generation` is that of the call of `order`.

        Return false if another lane has found another primary meanwhile. This one may then be the old one.
        """
        moved = position != self._first
        if moved and generation != self.generation:
            return False
        if moved:
            before, after = ("{}:{}".format(*self.addresses[index]) for index in (self._first, position))
            _log.warning("the primary of the database is now %s; before, it was %s", after, before)
            self._first = position
            self._doubtful = False
        if moved or self._suspicious:
            self._suspicious = False
            self.generation += 1
        return True

    def lost(self, generation: int) -> None:
        """Record that a connection was lost, or that its server did not accept a write."""
        if generation == self.generation:
            self._suspicious = True

    def unanswered(self, generation: int) -> None:
        """Record that a COMMIT got no answer in time."""
        if generation == self.generation:
            self._suspicious = self._doubtful = True

    def confirmed(self, generation: int) -> None:
        """Record that a COMMIT with changes was confirmed. One without changes succeeds on every server."""
        if generation == self.generation:
            self._doubtful = False

    def _looks(self, now: float) -> bool:
        return self._doubtful and now >= self._look_at
