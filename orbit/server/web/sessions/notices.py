"""Decide when to notify a worker about cancellations. A worker ends the connection if it has too many unread ones.

Workers do not confirm notices. When the attempt has ended, its notice counts as read, and there is room for another
one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit.protocol.worker.assignment import Cancellation


class Notices:
    """The notices of one session. At most `most` of them count as unread."""

    def __init__(self, most: int, kept_s: float) -> None:
        """If an attempt ended before its notice was sent, the notice counts as unread for `kept_s` seconds."""
        self._most = most
        self._kept_s = kept_s
        self._out: dict[str, float] = {}

    def due(self, asked: Iterable[Cancellation], ended: Collection[str], now: float) -> list[Cancellation]:
        """Choose the notices to send now, each only once. `asked` has all requests, and `ended` the ended attempts."""
        waiting = {cancellation.attempt_id: cancellation for cancellation in asked}
        self._out = {name: until for name, until in self._out.items() if until > now or name in waiting.keys() - ended}
        chosen = [cancellation for name, cancellation in waiting.items() if name not in self._out][
            : self._most - len(self._out)
        ]
        self._out |= {
            cancellation.attempt_id: now + self._kept_s * (cancellation.attempt_id in ended) for cancellation in chosen
        }
        return chosen
