"""Decide from the readings of the fence whether a restore of the database has begun, and whether it is over. No I/O.

A start or a replay clears the mark `paused`, and stores its own reading of the fence, which is called `resumed` here.

Nothing here clears `restoring`: after a restore, the whole `FenceState` is replaced.

The loss check is a second witness, through `note_complete` and `note_loss`.

A reading has `server_run`, which changes with each restart or failover of MySQL, and `number`, which orders the
readings within one such run. `raised_at` is only compared with other values of its own row, never with a clock.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from datetime import datetime

    from receiver.core.records.fence import FenceReading

LATE_ACKS_S: Final = 60.0
"""For this long after a failover, a missing event is blamed on the failover, and not on a restore. An event that the
old server committed and the new one lacks can still be acknowledged until its delivery's lease ends, and only then
shows as lost. This is twice the length of a lease.
"""


def is_restoring(reading: FenceReading | None, resumed: FenceReading | None) -> bool:
    """Whether a process that has seen nothing before can tell that a restore is not over. None is a missing row."""
    if reading is None:
        return resumed is not None
    return reading.paused or (resumed is not None and reading.raised_at < resumed.raised_at)


@dataclass(slots=True)
class FenceState:
    """What a process has seen since the last start or replay that it knows of.

    `seen` is the last *good* reading, which is one that has shown no sign of a restore. It stays as it is during one.
    """

    seen: FenceReading
    restoring: bool = False
    """Whether a restore was noticed. A later good reading does not clear this, because it may come from the dump."""
    access_denied: bool = False
    """Whether the server has refused the account since `seen`. A server that has come back empty does that, because it
    has lost the account too. A lower fence after that is a restore, and no failover.
    """
    paused_at: datetime | None = None
    """The fence's time when its row last said `paused`."""
    last_complete: FenceReading | None = None
    """What `seen` was when the loss check last found every acknowledged event."""
    failover_until: float | None = None
    """Until this monotonic time, a loss may still come from the last failover or restart."""

    def note(self, before: FenceReading, reading: FenceReading | None) -> None:
        """Record a reading, or None for a missing fence.

        `before` is what `seen` was when the query was sent. The reading is compared with that, because another
        transaction may have raised the fence during the query, and the reading would then look too low.

        A failover or a restart can lower the fence too, but it takes all tables back at once, so nothing needs to
        pause. A lower fence therefore means no restore if it comes from another run of the server, and that run has
        never denied access to the receiver.
        """
        if reading is None:
            self.restoring = True
            return
        is_lower = reading.raised_at < before.raised_at
        may_be_failover = reading.server_run != before.server_run and not self.access_denied
        # Queries run concurrently, so a newer reading may have been recorded since this one's query was sent.
        is_newest = reading.server_run != self.seen.server_run or reading.raised_at >= self.seen.raised_at
        if reading.paused:
            self.restoring, self.paused_at = True, reading.raised_at
        elif is_lower and not may_be_failover:
            self.restoring = True
        elif is_newest and not self.restoring:
            self.seen, self.access_denied = reading, False

    def note_complete(self, now_s: float) -> None:
        """Record that the database has every acknowledged event."""
        # The server has restarted or failed over since the last complete check, so losses may still turn up for a
        # while.
        if self.last_complete is not None and self.last_complete.server_run != self.seen.server_run:
            self.failover_until = now_s + LATE_ACKS_S
        elif self.failover_until is not None and now_s >= self.failover_until:
            self.failover_until = None
        self.last_complete = self.seen

    def note_loss(self, resumed: FenceReading | None) -> None:
        """Record that acknowledged events are missing.

        A running server loses no committed rows by itself, so somebody is replacing its tables, and this counts as a
        restore. The fence alone does not show such a restore if the dump lacks the fence's table, or was taken after
        the fence was last raised.
        """
        last_complete = self.last_complete
        # The loss proves no restore in three cases. No check has been complete yet, so the events may always have been
        # missing. Or the server has restarted or failed over since the last complete check. Or it did so shortly
        # before that check; see LATE_ACKS_S.
        if last_complete is None or last_complete.server_run != self.seen.server_run or self.failover_until is not None:
            return
        # A start or replay after the last complete check means that the operator has already declared this restore
        # over.
        is_declared_over = (
            resumed is not None
            and resumed.server_run == last_complete.server_run
            and resumed.number > last_complete.number
        )
        self.restoring |= not is_declared_over

    def is_over(self, reading: FenceReading, resumed: FenceReading | None) -> bool:
        """Whether a start or a replay has followed the restore.

        There are two ways to tell. Usually, this process has seen the row `paused`, and the start or replay has since
        cleared that mark and raised the fence. But it can also come before any process has written the mark. It is then
        recognised because `resumed` is later than the last good reading.
        """
        if reading.paused:
            return False
        # The first way: the mark is gone, and the fence is higher than both the marked row and the last good reading.
        if self.paused_at is not None and reading.raised_at > max(self.paused_at, self.seen.raised_at):
            return True
        # The second way: `resumed` only counts if it was stored after the dump was loaded. If it is from another run of
        # the server, it may itself be a row of the dump. If its time is above the fence's, it was stored before the
        # dump lowered the fence.
        if resumed is None or resumed.server_run != reading.server_run or resumed.raised_at > reading.raised_at:
            return False
        return resumed.server_run != self.seen.server_run or resumed.number > self.seen.number
