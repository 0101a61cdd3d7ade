"""Choose the one relay of a queue that looks for new rows, so that further workers cost the database little.

The leader holds a named lock of MySQL, and the others wait for it. The lock only saves work: whoever sends a row, and
however often, Orbit recognises its key. So no transaction checks it, and a row that the leader leaves is anybody's.
"""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.errors import NotCommitted
from receiver.outbox import commits
from receiver.outbox.commits import CALL_S, WAIT_S, CommitWatch
from receiver.records.access import sql

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from typing import Never

    from orbit.mysql.allowance import Allowance
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.outbox.poll_timer import PollTimer

SILENCE_S: Final = 2 * WAIT_S
"""After so long, the server takes the lock from a leader that is frozen or whose host is gone."""
UNFIT_S: Final = 1.0
"""A relay that others would serve better does not wait in line. It looks so often whether the lock is left over."""

_PREPARE: Final = sql(f"SET SESSION long_query_time = {5 * WAIT_S}")
"""Otherwise, every idle wait could be in the server's slow query log."""
_TAKE: Final = sql(
    "SELECT IF(IS_USED_LOCK($name) = CONNECTION_ID() OR GET_LOCK($name, $wait_s), CONNECTION_ID(), NULL)"
)
_RELEASE: Final = sql("SELECT RELEASE_LOCK($name)")
_VERSION: Final = sql("SELECT VERSION()")


class Leadership:
    """One relay's claim to the lead. It has a connection of its own, on which the leader also waits for commits.

    `session` is the server's id of that connection while it has the lock. `is_fit` says whether this relay could have a
    task started at once.
    """

    def __init__(self, lanes: LanePool, queue_id: str, activity: PollTimer, is_fit: Callable[[], bool]) -> None:
        self._lanes = lanes
        self._activity = activity
        self._is_fit = is_fit
        self.watch = CommitWatch(activity)
        # All databases of a server share the names of locks.
        self.name = "receiver-relay-" + hashlib.sha256(f"{lanes.database} {queue_id}".encode()).hexdigest()[:32]
        self.session: int | None = None
        self._prepared = 0
        self._passing_on = asyncio.Event()
        self._has_lost = False

    @property
    def can_pass_on_now(self) -> bool:
        """Whether `pass_on` would act at once. A wait for a COMMIT cannot be interrupted."""
        return self._activity.holds_watch or not self.watch.is_following

    def pass_on(self) -> None:
        """Let a relay that waits for the lock have it."""
        self.session = None
        self._passing_on.set()
        self._activity.release_watch()

    def note_lost(self, session: int) -> None:
        """Learn that a poll has not found the lock with this session, whose connection has probably ended."""
        if session == self.session:
            self._has_lost = True
            self.pass_on()

    async def run(self, allowance: Allowance, draining: asyncio.Event) -> Never:
        """Take part until `draining`. Cancelling this closes the connection, which releases the lock."""
        while True:
            try:
                reason = commits.lack_of_connections(allowance) or await self._take_part(allowance, draining)
            except NotCommitted as error:
                reason = "the wait for a COMMIT has failed" + (f" with error {error.errno}" if error.errno else "")
            self.session = None
            if draining.is_set() or reason is None:
                await asyncio.Event().wait()  # until the drain is over
            else:
                self.watch.give_up(reason)
                await asyncio.sleep(commits.AGAIN_S)

    async def _take_part(self, allowance: Allowance, draining: asyncio.Event) -> str | None:
        """Return why this relay cannot lead, or None after `draining`."""
        ((version,),) = await self._lanes.read(lambda tx: tx.fetch(_VERSION), budget_s=CALL_S)
        if is_oceanbase(version):
            return "OceanBase announces no commits, and keeps the named locks of a lost session for a minute"
        async with self._lanes.separate("lead", waits_s=WAIT_S, silence_s=SILENCE_S) as lane:
            # The relay polls after each COMMIT, just when this process reads on after a COMMIT of its own. With only
            # one connection to read, an idle receiver would log in again and again.
            with allowance.keeping_one_more():
                while not (allowance.crowded or draining.is_set()):
                    await self._step(lane, allowance)
        return commits.lack_of_connections(allowance)

    async def _step(self, lane: Lane, allowance: Allowance) -> None:
        if self._passing_on.is_set():
            self._passing_on.clear()
            self.session = None
            await lane.read(lambda tx: tx.fetch(_RELEASE, {"name": self.name}), budget_s=CALL_S)
            self.watch.stop()
            if self._has_lost:  # behind a proxy with several servers, no poll may ever see the lock
                self._has_lost = False
                async with _in_use(lane, allowance):
                    await asyncio.sleep(UNFIT_S)
        is_new = self.session is None  # the leader before may have left rows
        if is_new or not self.watch.is_following:
            is_fit = self._is_fit()
            self.session = await lane.read(lambda tx: self._take(tx, WAIT_S * is_fit), budget_s=WAIT_S + CALL_S)
            if self.session is None:
                async with _in_use(lane, allowance):
                    await asyncio.sleep(0 if is_fit else UNFIT_S)
                return
            await self.watch.start(lane)
            if is_new and not self.watch.is_following:
                self._activity.note_activity()
        has_commit = self.watch.is_following and (is_new or await self.watch.wait(lane))
        async with _in_use(lane, allowance):
            # A busy relay may not get to a pause for long, and after SILENCE_S the server would end this session.
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    if has_commit:
                        await self._activity.notify_commit()
                    elif not self.watch.is_following:
                        await self._passing_on.wait()

    async def _take(self, transaction: Transaction, wait_s: int) -> int | None:
        if self._prepared != transaction.connection_id:
            await transaction.execute(_PREPARE)
            self._prepared = transaction.connection_id
        ((session,),) = await transaction.fetch(_TAKE, {"name": self.name, "wait_s": wait_s})
        return None if session is None else int(session)


@asynccontextmanager
async def _in_use(lane: Lane, allowance: Allowance) -> AsyncIterator[None]:
    """As a spare one, the lane would be closed, or take the place of a connection that the next task needs."""
    await allowance.enter(lane, asyncio.get_running_loop().time() + CALL_S)
    try:
        yield
    finally:
        allowance.leave(lane)
