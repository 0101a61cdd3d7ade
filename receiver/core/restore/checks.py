"""What a feature can check before a replay stores a result."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.protocol.events.event import Event


class ReplayCheck(Protocol):
    async def __call__(self, events: Sequence[Event], *, is_their_turn: bool, accepts_lost_rows: bool) -> int:
        """Return by how many the tasks that it holds for an operator have grown.

        `is_their_turn` says that the replay has stored all earlier results. With `accepts_lost_rows`, it stores these
        although their rows in the outbox are lost.
        """
