"""A fake store without a database. The test decides its answers."""

from __future__ import annotations

import asyncio
import copy
from typing import TYPE_CHECKING

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, Stage

if TYPE_CHECKING:
    from receiver.core.inbox.outcome import Applied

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
    """Answers each transaction with the next entry. Without one, it waits for ever. `groups` has their event ids."""

    on_result = None
    expects_duplicates = False

    def __init__(self, *answers: Applied | Exception) -> None:
        self._answers = list(answers)
        self.groups: list[list[str]] = []
        self.budgets: list[float] = []

    async def apply_batch(self, events, deadline, calls):
        if not events:  # all were discarded, so no transaction begins
            return []
        self.groups.append([one.event_id for one in events])
        self.budgets.append(deadline - asyncio.get_running_loop().time())
        if not self._answers:
            await asyncio.Event().wait()
        answer = self._answers.pop(0)
        if isinstance(answer, Exception):
            raise copy.copy(answer)
        return [answer] * len(events)
