"""The handler as a replay calls it: in the order in which the results were made."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING

from receiver.handler.call import Handler

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.protocol.events.event import Event
    from receiver.handler.mistakes import Mistakes
    from receiver.handler.transaction import OnResult


class ReplayHandler(Handler):
    """Gets the events that were last passed to `expect`."""

    def __init__(self, handler: OnResult, mistakes: Mistakes, reader: str) -> None:
        super().__init__(handler, mistakes, reader)
        self._places: dict[str, int] = {}

    def expect(self, events: Sequence[Event]) -> None:
        """Take the next events, in the order of their calls."""
        self._places = {event.event_id: place for place, event in enumerate(events)}

    def split(self, events: Sequence[Event]) -> list[list[Event]]:
        """Put a transaction's events back in order, because the store has sorted them by their keys.

        A batch function only gets events together that follow each other, so that none overtakes another function's.
        """
        calls = []
        for _, run in groupby(sorted(events, key=lambda one: self._places[one.event_id]), self.function_for):
            calls += super().split(list(run))
        return calls
