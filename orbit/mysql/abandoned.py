"""Limit the sessions that wait for a COMMIT after their client has given up.

A server that waits for a replica, a quorum or disk space confirms no COMMIT, and does not notice that the client has
left. Each new try would leave one more such session, until the server accepts no connections at all, from anybody.
KILL does not help: it closes the connection, but the session continues to wait.

A session that the server's process list does not show counts as ended. So nothing is limited through OceanBase's proxy,
whose list has no statements.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import Kind, NotCommitted, Stage
from orbit.mysql.statement import Statement

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.mysql.transaction import Transaction

PAUSE_S: Final = 0.25
"""The server is asked for its sessions at most once in this time."""

# This needs neither a setting nor a privilege, unlike performance_schema. Without the privilege PROCESS, it returns the
# sessions of the own account.
_SESSIONS: Final = Statement("SHOW PROCESSLIST")
_ID: Final = 0
_INFO: Final = 7

_log: Final = logging.getLogger(__name__)


class AbandonedSessions:
    """The sessions that a pool has left during a COMMIT. Use it in one event loop."""

    def __init__(self, most: int, look: Callable[[float], Awaitable[set[int]]]) -> None:
        """`look` calls `committing` within so many seconds."""
        self._most = most
        self._look = look
        self._look_at = 0.0
        self._sessions: set[int] = set()
        self._unnamed = 0
        """The sessions whose id a proxy hides; see `Connection.connection_id`."""
        self._refusing = False

    @property
    def refusing(self) -> bool:
        """Whether there were too many of these sessions when somebody last wanted to write."""
        return self._refusing

    def add(self, connection_id: int) -> None:
        """Record that nobody waits for the COMMIT of this session any more."""
        if connection_id > 0:
            self._sessions.add(connection_id)
        else:
            self._unnamed += 1

    async def admit(self, budget_s: float) -> None:
        """Wait until another transaction may begin.

        Raises NotCommitted if too many of these sessions still exist after `budget_s`, and the exceptions of `look`.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + budget_s
        while len(self._sessions) + self._unnamed >= self._most:
            now = loop.time()
            if now >= self._look_at:
                self._look_at = now + PAUSE_S
                found = await self._look(deadline - now)
                self._sessions &= found
                self._unnamed = min(self._unnamed, len(found - self._sessions))
                self._judge()
            if not self._refusing:
                return
            if loop.time() + PAUSE_S >= deadline:
                raise NotCommitted(None, Kind.RETRY, Stage.OPENING, "the database does not confirm commits")
            await asyncio.sleep(PAUSE_S)

    def _judge(self) -> None:
        before, self._refusing = self._refusing, len(self._sessions) + self._unnamed >= self._most
        if self._refusing and not before:
            _log.warning("the database does not confirm commits; nothing more is written until it does")
        elif before and not self._refusing:
            _log.info("the database confirms commits again")


async def committing(tx: Transaction) -> set[int]:
    """Return the ids of all sessions in a COMMIT."""
    return {int(row[_ID]) for row in await tx.fetch(_SESSIONS) if row[_INFO] == "COMMIT"}
