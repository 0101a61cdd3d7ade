"""Keep an unused connection open for longer than the server waits for its client.

MySQL has no time limit for an idle transaction. It only has `wait_timeout`, which applies between transactions too.
That must be short, because it is how long a silent host keeps its locks. Changing it for each transaction would cost a
round trip, and a new connection after each short pause would cost a login. So an unused connection sends a statement
that does nothing. A busy one never does.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.times import idle_clock

if TYPE_CHECKING:
    from orbit.mysql.connection.driver import Connection
    from orbit.mysql.times import LaneTimes

_PING: Final = b"DO 0"
"""It opens no transaction. COM_PING would not do, because a proxy may answer that without asking the server."""

# Shares of the time for which the server waits. The rest of that time is for a late event loop and for the network.
_PING_AFTER: Final = 0.7
_TRUSTED_FOR: Final = 0.85


class Keepalive:
    """Looks after a lane's connection between its calls, and closes it after `times.idle_s`.

    It never connects. If a ping fails, the connection is lost, and the lane finds that out at its next call.
    """

    def __init__(self, times: LaneTimes, wait_timeout_s: int) -> None:
        self._times = times
        self._ping_after_s = _PING_AFTER * wait_timeout_s
        self._trusted_s = _TRUSTED_FOR * wait_timeout_s
        self._answer_s = wait_timeout_s - self._ping_after_s
        self._timer: asyncio.TimerHandle | None = None
        self._pinging: asyncio.Task[None] | None = None
        self._sent_at = 0.0

    @property
    def overdue(self) -> bool:
        """Whether the server may be ending the session, because a blocked event loop has delayed the ping."""
        return self._timer is not None and idle_clock() - self._sent_at > self._trusted_s

    @property
    def pinging(self) -> bool:
        """Whether a ping is under way. Nothing else may be sent meanwhile."""
        return self._pinging is not None

    def start(self, connection: Connection) -> None:
        """Begin, when a call has ended. Does nothing unless it was stopped."""
        if self._timer is None and self._pinging is None and self._ping_after_s < self._times.idle_s:
            self._sent_at = idle_clock()
            self._schedule(connection, until=self._sent_at + self._times.idle_s)

    async def answered(self, deadline: float) -> None:
        """Wait until no ping is under way, but not beyond `deadline` (loop time). Safe to cancel."""
        if self._pinging is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await asyncio.wait([self._pinging])

    def stop(self) -> None:
        """Send nothing more. If it is `pinging`, the connection must be dropped, because an answer is still due."""
        for pending in (self._timer, self._pinging):
            if pending is not None:
                pending.cancel()
        self._timer = self._pinging = None

    def _schedule(self, connection: Connection, *, until: float) -> None:
        def due() -> None:
            self._timer = None
            self._pinging = asyncio.create_task(self._ping(connection, until), name="keepalive")

        self._timer = asyncio.get_running_loop().call_later(self._ping_after_s, due)

    async def _ping(self, connection: Connection, until: float) -> None:
        self._sent_at = idle_clock()
        try:
            if connection.lost or self._sent_at > until:
                # Otherwise, the server would end the session, and count it as aborted.
                await connection.leave(self._times.cleanup_s)
            else:
                async with asyncio.timeout(self._answer_s):
                    await connection.send(_PING)
                self._schedule(connection, until=until)
        except Exception:  # noqa: BLE001 - whatever it was, the next call opens another connection
            connection.drop()
        finally:
            if self._pinging is asyncio.current_task():
                self._pinging = None
