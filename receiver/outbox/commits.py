"""Get notified of each COMMIT on the MySQL server, so that an idle relay need not poll the outbox.

A server numbers its own transactions consecutively, with GTIDs (global transaction ids). WAIT_FOR_EXECUTED_GTID_SET
returns when the transaction with a given number has committed, so waiting for the next number waits for any COMMIT.

This is only a hint: it says nothing about the outbox, and behind a proxy the number may never come. So the relay polls
on a timer until a wait has seen the predicted number, and goes back to the timer after anything unexpected.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.runtime.logs import get_logger
from receiver.core.records.access import sql

if TYPE_CHECKING:
    from orbit.mysql.allowance import Allowance
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from receiver.outbox.poll_timer import PollTimer

WAIT_TIMEOUT_S: Final = 3
"""A wait is short, because MySQL keeps it running even after the process has stopped."""
RETRY_AFTER_S: Final = 30.0
MIN_CONNECTIONS: Final = 9
"""Storing results can use eight connections, and the watch keeps one more busy."""
CALL_TIMEOUT_S: Final = 5.0

_READ_SETTINGS: Final = sql(
    "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('gtid_mode', 'log_bin', 'group_replication_group_name')"
)
_POSITION: Final = "@@GLOBAL.gtid_mode, @@server_uuid, @@GLOBAL.gtid_executed"
_READ_POSITION: Final = sql(f"SELECT {_POSITION}")
_WAIT_FOR_GTID: Final = sql(f"SELECT WAIT_FOR_EXECUTED_GTID_SET($next, {WAIT_TIMEOUT_S}), {_POSITION}")

_log: Final = get_logger(__name__)


class GtidPosition(NamedTuple):
    """What a server has committed. `server` is its UUID, and `executed` a GTID set such as `uuid:1-41,other:1-7`."""

    gtid_mode: str
    server: str
    executed: str

    @property
    def number(self) -> int:
        """The number of the server's own next transaction, which is the first one that it has not used.

        For `uuid:1-41:50`, it is 42, because the server fills gaps first.
        """
        for part in self.executed.split(","):
            server, _, intervals = part.strip().partition(":")
            first, _, last = intervals.partition(":")[0].partition("-")
            if server == self.server and first == "1":
                return int(last or first) + 1
        return 1  # the server has not used its number 1 yet

    def follows(self, before: GtidPosition) -> bool:
        return (self.gtid_mode, self.server) == (before.gtid_mode, before.server) and self.number > before.number


async def find_obstacle(lane: Lane | LanePool, allowance: Allowance) -> str | None:
    """Return why a relay cannot watch this server's commits, or None if it can. Raises NotCommitted. Safe to cancel."""
    return find_connection_shortage(allowance) or await _find_unsuitable_setting(lane)


def find_connection_shortage(allowance: Allowance) -> str | None:
    if allowance.most < MIN_CONNECTIONS:
        return f"RECEIVER_MAX_CONNECTIONS leaves the receiver fewer than {MIN_CONNECTIONS} connections"
    return "the server has had no connection left" if allowance.crowded else None


async def _find_unsuitable_setting(lane: Lane | LanePool) -> str | None:
    settings = dict(await lane.read(lambda tx: tx.fetch(_READ_SETTINGS), budget_s=CALL_TIMEOUT_S))
    if settings.get("gtid_mode") not in {"ON", "ON_PERMISSIVE"} or settings.get("log_bin") != "ON":
        return "the server does not have both gtid_mode=ON and a binary log"
    return "the server is in a replication group" if settings.get("group_replication_group_name") else None


class CommitWatch:
    """Watches the server's commits for one relay. Its async methods raise NotCommitted, and are safe to cancel."""

    def __init__(self, poll_timer: PollTimer) -> None:
        self._poll_timer = poll_timer
        self._position: GtidPosition | None = None
        self._fallback_reason: str | None = None
        self._retry_at = 0.0
        self._check_settings_at = 0.0

    @property
    def is_watching(self) -> bool:
        return self._position is not None

    async def start(self, lane: Lane) -> None:
        if time.monotonic() < self._retry_at:
            return
        if time.monotonic() >= self._check_settings_at and (reason := await _find_unsuitable_setting(lane)):
            self.give_up(reason)
            return
        self._check_settings_at = time.monotonic() + RETRY_AFTER_S
        self._position = GtidPosition(
            *(await lane.read(lambda tx: tx.fetch(_READ_POSITION), budget_s=CALL_TIMEOUT_S))[0]
        )

    async def wait(self, lane: Lane) -> bool:
        """Wait up to WAIT_TIMEOUT_S for the next COMMIT, and return whether it has come."""
        before = self._position
        assert before is not None, "`start` has found it"
        parameters = {"next": f"{before.server}:{before.number}"}
        ((_, *position),) = await lane.read(
            lambda tx: tx.fetch(_WAIT_FOR_GTID, parameters), budget_s=WAIT_TIMEOUT_S + CALL_TIMEOUT_S
        )
        self._position = current = GtidPosition(*position)
        if current.follows(before):
            if self._fallback_reason is not None:
                self._fallback_reason = None
                _log.info("relay waits for commits again")
            return True
        if current.gtid_mode != before.gtid_mode:
            self.give_up(f"gtid_mode has changed to {current.gtid_mode}")
        elif current != before:
            self.give_up("the server has numbered a transaction differently than expected")
        return False

    def note_seen(self, executed: str | None) -> None:
        """Let the next wait skip the commits in the GTID set `executed`, which a poll has already seen."""
        if self._position is not None and executed is not None:
            seen = self._position._replace(executed=executed)
            self._position = seen if seen.follows(self._position) else self._position

    def stop(self) -> None:
        self._position = None
        self._poll_timer.note_watch_stopped()

    def give_up(self, reason: str) -> None:
        self.stop()
        self._retry_at = time.monotonic() + RETRY_AFTER_S
        if reason != self._fallback_reason:
            _log.info("relay polls", reason=reason)
        self._fallback_reason = reason
