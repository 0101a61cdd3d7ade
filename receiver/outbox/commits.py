"""Learn of each COMMIT on the server at once, so that an idle relay need not poll for it.

WAIT_FOR_EXECUTED_GTID_SET returns when a transaction with a given number is committed, and a server numbers its own
transactions one by one. This is only a hint: it says nothing about the outbox, and behind a proxy the number may never
come. So the relay polls by the clock until a wait has seen its number, and again after any doubt.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import get_logger
from receiver.inbox.access import sql

if TYPE_CHECKING:
    from typing import Never

    from orbit.mysql.allowance import Allowance
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.outbox.activity import Activity

WAIT_S: Final = 3
"""The length of one wait. The server goes on with it after a receiver has stopped, so it is short."""
AGAIN_S: Final = 30.0
"""After a wait has failed, the relay polls by the clock for so long."""
CONNECTIONS: Final = 9
"""Storing can use eight connections, and the wait keeps one more busy."""
CALL_S: Final = 5.0

_SETTINGS: Final = sql(
    "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('gtid_mode', 'log_bin', 'group_replication_group_name')"
)
_POSITION: Final = "@@GLOBAL.gtid_mode, @@server_uuid, @@GLOBAL.gtid_executed"
_READ: Final = sql(f"SELECT {_POSITION}")
_WAIT: Final = sql(f"SELECT WAIT_FOR_EXECUTED_GTID_SET($next, {WAIT_S}), {_POSITION}")
_NOT_SLOW: Final = sql(f"SET SESSION long_query_time = {5 * WAIT_S}")
_CROWDED: Final = "the server has had no connection left"

_log: Final = get_logger(__name__)


class Position(NamedTuple):
    """What a server has committed. `executed` is a set of GTIDs, such as `uuid:1-41,other:1-7`."""

    gtid_mode: str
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
        return (self.gtid_mode, self.server) == (before.gtid_mode, before.server) and self.number > before.number


async def obstacle(lane: Lane | LanePool, allowance: Allowance) -> str | None:
    """Return why a relay cannot wait for commits on this server, or None. Raises NotCommitted. Safe to cancel."""
    if allowance.most < CONNECTIONS:
        return f"RECEIVER_MAX_CONNECTIONS leaves the receiver fewer than {CONNECTIONS} connections"
    if allowance.crowded:
        return _CROWDED
    settings = dict(await lane.read(lambda tx: tx.fetch(_SETTINGS), budget_s=CALL_S))
    if settings.get("gtid_mode") not in {"ON", "ON_PERMISSIVE"} or settings.get("log_bin") != "ON":
        return "the server does not have both gtid_mode=ON and a binary log"
    return "the server is in a replication group" if settings.get("group_replication_group_name") else None


class CommitWatch:
    """Announces the server's commits to `activity`. It waits on a connection of its own, beside those of `lanes`."""

    def __init__(self, lanes: LanePool, allowance: Allowance, activity: Activity) -> None:
        self._lanes = lanes
        self._allowance = allowance
        self._activity = activity
        self._session = 0
        self._polls_because: str | None = None

    async def run(self) -> Never:
        """Watch until this is cancelled, which closes the connection."""
        while True:
            try:
                reason = await obstacle(self._lanes, self._allowance) or await self._follow()
            except NotCommitted as error:
                reason = "the wait for a COMMIT has failed" + (f" with error {error.errno}" if error.errno else "")
            self._activity.doubt()
            if reason != self._polls_because:
                _log.info("relay polls", reason=reason)
            self._polls_because = reason
            await asyncio.sleep(AGAIN_S)

    async def _follow(self) -> str:
        """Announce commits for as long as they have the predicted numbers. Return why that has ended."""
        async with self._lanes.separate("commits", waits_s=WAIT_S) as lane:
            before = Position(*(await lane.read(lambda tx: tx.fetch(_READ), budget_s=CALL_S))[0])
            # The relay polls after each COMMIT, just when this process reads on after a COMMIT of its own. With only
            # one connection to read, an idle receiver would log in again and again.
            with self._allowance.keeping_one_more():
                while not self._allowance.crowded:
                    now = await lane.read(partial(self._wait, before), budget_s=WAIT_S + CALL_S)
                    if now.follows(before):
                        await self._announce(lane)
                    elif now.gtid_mode != before.gtid_mode:
                        return f"gtid_mode has changed to {now.gtid_mode}"
                    elif now != before:
                        return "the server has numbered a transaction differently than expected"
                    before = now
        return _CROWDED

    async def _announce(self, lane: Lane) -> None:
        if self._polls_because is not None:
            self._polls_because = None
            _log.info("relay waits for commits again")
        # The lane stays in use. As a spare one, it would take the place of a connection that the next task needs.
        await self._allowance.enter(lane, asyncio.get_running_loop().time() + CALL_S)
        try:
            await self._activity.announce()
        finally:
            self._allowance.leave(lane)

    async def _wait(self, before: Position, transaction: Transaction) -> Position:
        if self._session != transaction.connection_id:
            await transaction.execute(_NOT_SLOW)  # or every idle wait could be in the server's slow query log
            self._session = transaction.connection_id
        ((_, *position),) = await transaction.fetch(_WAIT, {"next": f"{before.server}:{before.number}"})
        return Position(*position)
