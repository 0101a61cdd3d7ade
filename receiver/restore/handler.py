"""The handler as a replay calls it: in the order in which the results were made, and knowing which it has had."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING

from receiver.handler.call import Handler
from receiver.handler.origin import REPLAYED_TASK

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from receiver.handler.mistakes import Mistakes
    from receiver.handler.transaction import CallScope, OnResult


class ReplayHandler(Handler):
    """Gets the events that were last passed to `expect`."""

    def __init__(self, handler: OnResult, mistakes: Mistakes, reader: str) -> None:
        super().__init__(handler, mistakes, reader)
        self._places: dict[str, int] = {}
        self._acknowledged: Collection[str] = ()

    def expect(self, events: Sequence[Event], acknowledged: Collection[str]) -> None:
        """Take the next events, in the order of their calls, and the ids of those that were acknowledged."""
        self._acknowledged = acknowledged
        self._places = {event.event_id: place for place, event in enumerate(events)}

    def split(self, events: Sequence[Event]) -> list[list[Event]]:
        """Put a transaction's events back in order, because the store has sorted them by their keys.

        A batch function only gets events together that follow each other, so that none overtakes another function's.
        """
        calls = []
        for _, run in groupby(sorted(events, key=lambda one: self._places[one.event_id]), self.function_for):
            calls += super().split(list(run))
        return calls

    def _is_replay_of(self, events: Sequence[Event]) -> bool:
        return any(event.event_id in self._acknowledged for event in events)

    async def invoke(
        self, transaction: Transaction, events: Sequence[Event], waiting: list[CallScope], *, undoable: bool = False
    ) -> None:
        """Call the function. If it has had this result before, the tasks that it derives are set aside."""
        token = REPLAYED_TASK.set(events[0].task_id if events[0].event_id in self._acknowledged else None)
        try:
            await super().invoke(transaction, events, waiting, undoable=undoable)
        finally:
            REPLAYED_TASK.reset(token)
