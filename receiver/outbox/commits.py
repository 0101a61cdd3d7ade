"""Learn of each COMMIT on the server at once, so that an idle relay need not poll for it.

WAIT_FOR_EXECUTED_GTID_SET returns when a transaction with a given number is committed, and a server numbers its own
transactions one by one. This is only a hint: it says nothing about the outbox, and in a replication group or behind a
proxy the number may never come. So the relay polls as before until a wait has seen its number, and again after any doubt.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import get_logger
from receiver.inbox.access import sql

if TYPE_CHECKING:
    from typing import Never

    from orbit.mysql.allowance import Allowance
    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction
    from receiver.outbox.activity import Activity

WAIT_S: Final = 2
"""One wait. The server goes on with it after a receiver has stopped, so it is short."""
GAP_S: Final = 0.025
"""The least time between two announcements, so that a server that is busy with other work makes no relay spin."""
AGAIN_S: Final = 30.0
"""So long the relay only polls after a wait has failed."""
CONNECTIONS: Final = 9
"""The wait keeps one connection busy, and storing can use eight."""
CALL_S: Final = 5.0

_POSITION: Final = "@@server_uuid, @@GLOBAL.gtid_executed"
_READ: Final = sql(f"SELECT @@GLOBAL.gtid_mode, {_POSITION}")
_WAIT: Final = sql(f"SELECT WAIT_FOR_EXECUTED_GTID_SET($next, {WAIT_S}), {_POSITION}")
_NOT_SLOW: Final = sql(f"SET SESSION long_query_time = {5 * WAIT_S}")

_log: Final = get_logger(__name__)


class Position(NamedTuple):
    """What a server has committed. `executed` is a set of GTIDs, such as `uuid:1-41,other:1-7`."""

    server: str
    executed: str

    @property
    def number(self) -> int:
        """The number of the server's own next transaction, which is the first one that it has not used."""
        for part in self.executed.split(","):
            server, _, intervals = part.strip().partition(":")
            first, _, last = intervals.partition(":")[0].partition("-")
            if server == self.server and first == "1":
                return int(last or first) + 1
        return 1

    def follows(self, before: Position) -> bool:
        """Whether the same server has committed the transaction that `before` has predicted."""
        return self.server == before.server and self.number > before.number


async def obstacle(lane: Lane, allowance: Allowance) -> str | None:
    """Return why a relay could not wait for commits on this server, or None. Safe to cancel."""
    if allowance.most < CONNECTIONS:
        return f"RECEIVER_MAX_CONNECTIONS is below {CONNECTIONS}"
    if allowance.crowded:
        return "the server has had no connection left"
    try:
        mode, *position = (await lane.read(lambda tx: tx.fetch(_READ), budget_s=CALL_S))[0]
    except NotCommitted as error:
        return str(error) if error.kind.passes else "the server has no GTIDs"
    if mode not in {"ON", "ON_PERMISSIVE"}:
        return f"gtid_mode is {mode}"
    return "the server numbers no transactions itself, as in a group" if Position(*position).number == 1 else None


class CommitWatch:
    """Tells `activity` of commits. `lane` must only read, and is used for nothing else."""

    def __init__(self, lane: Lane, allowance: Allowance, activity: Activity) -> None:
        self._lane = lane
        self._allowance = allowance
        self._activity = activity
        self._session = 0

    async def run(self) -> Never:
        """Watch until this is cancelled, which closes the connection."""
        said = None
        while True:
            try:
                reason = await obstacle(self._lane, self._allowance) or await self._follow()
            except NotCommitted as error:
                reason = str(error)
            self._activity.doubt()
            await self._lane.hang_up()
            if reason != said:
                _log.info("relay polls", reason=(said := reason))
            await asyncio.sleep(AGAIN_S)

    async def _follow(self) -> str:
        """Announce commits for as long as they have the predicted numbers. Return why that has ended."""
        before = Position(*(await self._lane.read(lambda tx: tx.fetch(_READ), budget_s=CALL_S))[0][1:])
        while not self._allowance.crowded:
            now = await self._lane.read(lambda tx: self._wait(tx, before), budget_s=CALL_S)  # noqa: B023
            if now.follows(before):
                self._activity.announce()
                await asyncio.sleep(GAP_S)
            elif now != before:
                return "a transaction had another number than expected"
            before = now
        return "the server has had no connection left"

    async def _wait(self, transaction: Transaction, before: Position) -> Position:
        if self._session != transaction.connection_id:
            await transaction.execute(_NOT_SLOW)  # or every idle wait could be in the server's slow query log
            self._session = transaction.connection_id
        ((_, *position),) = await transaction.fetch(_WAIT, {"next": f"{before.server}:{before.number}"})
        return Position(*position)
