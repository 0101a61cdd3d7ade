"""A store without a database. The test decides its answers."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage
from receiver.inbox.store import Store

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.inbox.outcome import Applied

DOUBT = CommitUnconfirmed(2013, 7)
LOCKED = NotCommitted(1205, Kind.RETRY, Stage.WORKING)
REFUSED = NotCommitted(2003, Kind.RECONNECT, Stage.OPENING)
SILENT = NotCommitted(None, Kind.RECONNECT, Stage.OPENING, "no answer in time")
DENIED = NotCommitted(1142, Kind.CONFIGURATION, Stage.WORKING)
LOWERED = NotCommitted(1153, Kind.CONFIGURATION, Stage.WORKING)
LOST = NotCommitted(2013, Kind.RECONNECT, Stage.WORKING)
FULL = NotCommitted(None, Kind.RETRY, Stage.OPENING, "no lane was free in time")
TOO_LONG = NotCommitted(1406, Kind.DATA, Stage.WORKING)


class Scripted:
    """Answers each call with the next entry, and keeps the budgets of the calls. Without an entry, it waits for
    ever."""

    apply_set = Store.apply_set

    def __init__(self, *answers: Applied | Exception) -> None:
        self._answers = list(answers)
        self.budgets: list[float] = []
        self.alone: list[bool] = []
        self.unconfirmed = 0
        self.has_handler = False

    async def apply(self, event: Event, *, budget_s: float, alone: bool = False) -> Applied:
        self.budgets.append(budget_s)
        self.alone.append(alone)
        if not self._answers:
            await asyncio.Event().wait()
        answer = self._answers.pop(0)
        if isinstance(answer, Exception):
            self.unconfirmed += isinstance(answer, CommitUnconfirmed)
            raise answer
        return answer
