"""Kills the MySQL session of a handler's statement that was cancelled.

Cancelling a statement only drops its connection. MySQL goes on with it and keeps the transaction's locks. An account
may kill its own sessions. But an id only means the same session on the same run of the same server, and some proxies
have ids of their own. In any doubt, nothing is killed. OceanBase needs no KILL, because it ends the statement of a lost
connection by itself.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.error_numbers import KILL_DENIED, NO_SUCH_SESSION
from orbit.mysql.checks.server import read_version
from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.errors import NotCommitted
from orbit.mysql.statement import Statement

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

KILL_TIMEOUT_S: Final = 2.0
"""Enough to connect and send three statements. With the transaction before it, this fits into a drain of 10 s."""
IDLE_SESSION_S: Final = 2
"""If a session was idle for so long while its client waited for an answer, the network has lost something."""

_UPTIME: Final = Statement("SHOW GLOBAL STATUS LIKE 'Uptime'")
_SESSIONS: Final = Statement("SHOW PROCESSLIST")
_KILL: Final = Statement("KILL %s", ("id",))
_NOT_KILLED: Final = frozenset({NO_SUCH_SESSION, KILL_DENIED})


class HandlerSession(NamedTuple):
    """The session in which the handler runs. It was not in use for this transaction before the loop's time `since`."""

    transaction: Transaction
    session_id: int
    server: str
    since: float

    async def kill_if_abandoned(self, lane: Lane | LanePool) -> bool:
        """Return false if there is a sign that the database or the network has failed. Safe to cancel."""
        failure = self.transaction.failure
        # Only a statement that was cancelled or lost its connection can still be running. Such a failure is transient,
        # and has no error number from the server.
        if failure is None or failure.errno is not None or not failure.kind.is_transient:
            return True
        try:
            return await lane.read(self._kill, budget_s=KILL_TIMEOUT_S)
        except NotCommitted as error:
            return error.errno in _NOT_KILLED

    async def _kill(self, other: Transaction) -> bool:
        other_id, other_server = await other.identity()
        if (self.session_id, other_id) != (self.transaction.connection_id, other.connection_id):
            return True  # a proxy has ids of its own
        if other_server != self.server:
            return is_oceanbase(await read_version(other))  # in a cluster, another server is no sign of a failover
        ((_, uptime_s),) = await other.fetch(_UPTIME)
        has_restarted = int(uptime_s) < asyncio.get_running_loop().time() - self.since
        if has_restarted:
            return False
        for listed_id, _, _, _, command, time_s, *_ in await other.fetch(_SESSIONS):
            if listed_id == self.session_id:
                await other.execute(_KILL, {"id": self.session_id})
                # If the server was still working, or has only just finished, the handler's statement was slow. If it
                # has been idle for long, the statement or its answer was lost on the way.
                return bool(command != "Sleep" or time_s < IDLE_SESSION_S)
        return True
