"""Kills the MySQL session of a handler's statement that was cancelled, or whose process has died.

Either only drops its connection. MySQL goes on with the statement and keeps the transaction's locks. An account
may kill its own sessions. But an id only means the same session on the same run of the same server, and some proxies
have ids of their own. In any doubt, nothing is killed. OceanBase needs no KILL, because it ends the statement of a lost
connection by itself.

The application may use the same account. So each session of a receiver's calls *marks* itself with a named lock.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.error_numbers import KILL_DENIED, NO_SUCH_SESSION
from orbit.mysql.checks.server import is_waived, read_version
from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.errors import NotCommitted
from orbit.mysql.statement import Statement
from orbit.runtime.logs import get_logger

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import BoundStatement, Transaction

KILL_TIMEOUT_S: Final = 2.0
"""Enough to connect and send three statements. With the transaction before it, this fits into a drain of 10 s."""
IDLE_SESSION_S: Final = 2
"""If a session was idle for so long while its client waited for an answer, the network has lost something."""

_UPTIME: Final = Statement("SHOW GLOBAL STATUS LIKE 'Uptime'")
_SESSIONS: Final = Statement("SHOW PROCESSLIST")
_KILL: Final = Statement("KILL %s", ("id",))
_NOT_KILLED: Final = frozenset({NO_SUCH_SESSION, KILL_DENIED})
_MARK: Final = Statement("DO GET_LOCK(CONCAT(%s, CONNECTION_ID()), 0)", ("prefix",))
_MARKED: Final = Statement("SELECT IS_USED_LOCK(%s)", ("name",))

_log: Final = get_logger(__name__)


def mark_session(transaction: Transaction, receiver_name: str) -> list[BoundStatement]:
    """Return the statements by which `kill_overdue` recognises this transaction's session."""
    if transaction.is_oceanbase or is_waived("wsrep_on"):  # Galera's strict mode forbids named locks
        return []
    return [(_MARK, {"prefix": _prefix_of_marks(transaction, receiver_name)})]


def _prefix_of_marks(transaction: Transaction, receiver_name: str) -> str:
    """All databases of a server share the names of locks, which may have 64 characters."""
    return f"receiver:{sha256(f'{transaction.dsn.database} {receiver_name}'.encode()).hexdigest()[:32]}:"


async def kill_overdue(lane: Lane | LanePool, receiver_name: str, limit_s: float) -> None:
    """Kill the marked sessions whose statement has outlasted a call's time limit. Safe to cancel.

    Their own process would have done so, if it still ran.
    """

    async def work(transaction: Transaction) -> None:
        own_id, _ = await transaction.identity()
        if transaction.is_oceanbase or own_id != transaction.connection_id:
            return
        prefix = _prefix_of_marks(transaction, receiver_name)
        for session_id, _, _, _, command, time_s, *_ in await transaction.fetch(_SESSIONS):
            is_overdue = command == "Query" and time_s > limit_s
            if is_overdue and await transaction.fetch(_MARKED, {"name": f"{prefix}{session_id}"}) == [(session_id,)]:
                await transaction.execute(_KILL, {"id": session_id})
                _log.warning("session of a lost call ended", connection_id=session_id, running_s=time_s)

    with suppress(NotCommitted):  # the next try that is blocked comes here again
        await lane.read(work, budget_s=KILL_TIMEOUT_S)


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
