"""Leader election among the relays of one queue, so that additional workers cost the database little.

Only the leader polls eagerly for new rows. It holds a named lock in MySQL (GET_LOCK), and the other relays wait for
that lock.

The lock only saves work, and correctness does not depend on it: whoever sends a row, and however often, Orbit
recognises its idempotency key. So no transaction checks the lock, and any relay may send a row that the leader has
left.

On the connection that holds the lock, the leader also runs the commit watch (`commits`).
"""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.errors import NotCommitted
from orbit.runtime.progress import idle, watched
from receiver.core.records.access import sql
from receiver.outbox import commits
from receiver.outbox.commits import CALL_TIMEOUT_S, WAIT_TIMEOUT_S, CommitWatch

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from typing import Never

    from orbit.mysql.allowance import Allowance
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.outbox.poll_timer import PollTimer

SESSION_TIMEOUT_S: Final = 2 * WAIT_TIMEOUT_S
"""After this long without a statement, the server ends the session of a frozen or lost leader, and so frees the lock.
"""
LOCK_RETRY_S: Final = 1.0
"""A relay whose worker is busy, or that cannot reach Orbit, would be a poor leader. So it does not wait in line for the
lock, but only checks this often whether the lock is free.
"""

_RAISE_SLOW_LOG_LIMIT: Final = sql(f"SET SESSION long_query_time = {5 * WAIT_TIMEOUT_S}")
"""Without this, every idle wait could appear in the server's slow query log."""
_ACQUIRE_LOCK: Final = sql(
    "SELECT IF(IS_USED_LOCK($name) = CONNECTION_ID() OR GET_LOCK($name, $wait_s), CONNECTION_ID(), NULL)"
)
"""IS_USED_LOCK avoids taking the lock a second time, which would need a second release."""
_RELEASE_LOCK: Final = sql("SELECT RELEASE_LOCK($name)")
_VERSION: Final = sql("SELECT VERSION()")


class Leadership:
    """One relay's part in the election.

    A relay that `can_start_task` at once is preferred as the leader.
    """

    def __init__(
        self, lanes: LanePool, queue_id: str, poll_timer: PollTimer, can_start_task: Callable[[], bool]
    ) -> None:
        self._lanes = lanes
        self._poll_timer = poll_timer
        self._can_start_task = can_start_task
        self.watch = CommitWatch(poll_timer)
        # All databases of a server share the names of locks.
        self.lock_name = "receiver-relay-" + hashlib.sha256(f"{lanes.database} {queue_id}".encode()).hexdigest()[:32]
        self.session_id: int | None = None
        """MySQL's id of the connection while it holds the lock, and None while this relay is not the leader."""
        self._prepared_connection_id = 0
        self._resigning = asyncio.Event()
        self._has_lost_lock = self._has_withdrawn = False

    @property
    def can_resign_now(self) -> bool:
        """Whether `resign` would take effect at once. It can end `notify_commit`, but not a wait for a COMMIT."""
        return self._poll_timer.holds_watch or not self.watch.is_watching

    def resign(self) -> None:
        self.session_id = None
        self._resigning.set()
        self._poll_timer.release_watch()  # lets `_step` return from `notify_commit`

    def withdraw(self) -> None:
        """Resign, and take no further part in the election."""
        self._has_withdrawn = True
        self.resign()

    def note_lost(self, session_id: int) -> None:
        """Resign because a poll has found that this session lacks the lock. Its connection has probably ended."""
        if session_id == self.session_id:
            self._has_lost_lock = True
            self.resign()

    @watched("relay election")
    async def run(self, allowance: Allowance, draining: asyncio.Event) -> Never:
        """Take part in the election until `draining` is set, which begins the shutdown. Then wait to be cancelled.

        Cancelling closes the connection, and so frees the lock.
        """
        while True:
            try:
                reason = commits.find_connection_shortage(allowance) or await self._run_election(allowance, draining)
            except NotCommitted as error:
                reason = "the wait for a COMMIT has failed" + (f" with error {error.errno}" if error.errno else "")
            self.session_id = None
            if draining.is_set() or reason is None:
                with idle():
                    await asyncio.Event().wait()
            else:
                self.watch.give_up(reason)  # logs the reason; the relay polls on a timer meanwhile
                await asyncio.sleep(commits.RETRY_AFTER_S)

    async def _run_election(self, allowance: Allowance, draining: asyncio.Event) -> str | None:
        """Return why this relay cannot lead, or None after `draining` or `withdraw`."""
        ((version,),) = await self._lanes.read(lambda tx: tx.fetch(_VERSION), budget_s=CALL_TIMEOUT_S)
        if is_oceanbase(version):
            return "OceanBase announces no commits, and keeps the named locks of a lost session for a minute"
        async with self._lanes.separate("lead", waits_s=WAIT_TIMEOUT_S, silence_s=SESSION_TIMEOUT_S) as lane:
            # Keep one more idle connection open than usual. After a COMMIT of this process, the watch makes the relay
            # poll while the process is already reading on another connection. An idle receiver would otherwise open and
            # close the second one again and again.
            with allowance.keeping_one_more():
                while not (allowance.crowded or draining.is_set() or self._has_withdrawn):
                    await self._step(lane, allowance)
        return commits.find_connection_shortage(allowance)

    async def _step(self, lane: Lane, allowance: Allowance) -> None:
        if self._resigning.is_set():
            self._resigning.clear()
            self.session_id = None
            await lane.read(lambda tx: tx.fetch(_RELEASE_LOCK, {"name": self.lock_name}), budget_s=CALL_TIMEOUT_S)
            self.watch.stop()
            # The relay's poll, on another connection, has found that we do not hold the lock. Behind a proxy with
            # several servers, that can happen every time. So pause, instead of winning and losing it in a tight loop.
            if self._has_lost_lock:
                self._has_lost_lock = False
                async with _keep_in_use(lane, allowance):
                    await asyncio.sleep(LOCK_RETRY_S)
        was_candidate = self.session_id is None
        # A leader without a watch asks for the lock again in each round, which keeps its session from timing out.
        if was_candidate or not self.watch.is_watching:
            can_start_task = self._can_start_task()
            wait_s = WAIT_TIMEOUT_S if can_start_task else 0
            self.session_id = await lane.read(
                lambda tx: self._acquire_lock(tx, wait_s),
                budget_s=WAIT_TIMEOUT_S + CALL_TIMEOUT_S,
            )
            if self.session_id is None:
                async with _keep_in_use(lane, allowance):
                    await asyncio.sleep(0 if can_start_task else LOCK_RETRY_S)
                return
            await self.watch.start(lane)
            # A new leader must poll without waiting for a COMMIT, because the previous one may have left rows.
            if was_candidate and not self.watch.is_watching:
                self._poll_timer.note_activity()
        should_poll = self.watch.is_watching and (was_candidate or await self.watch.wait(lane))
        async with _keep_in_use(lane, allowance):
            # A busy relay may not go back to sleep for a long time, and `notify_commit` blocks until then. Limit the
            # wait, because the server ends a session that is silent for SESSION_TIMEOUT_S.
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_TIMEOUT_S):
                    if should_poll:
                        await self._poll_timer.notify_commit()
                    elif not self.watch.is_watching:  # nothing to do but to keep the lock until the next round
                        await self._resigning.wait()

    async def _acquire_lock(self, transaction: Transaction, wait_s: int) -> int | None:
        if self._prepared_connection_id != transaction.connection_id:
            await transaction.execute(_RAISE_SLOW_LOG_LIMIT)
            self._prepared_connection_id = transaction.connection_id
        ((session_id,),) = await transaction.fetch(_ACQUIRE_LOCK, {"name": self.lock_name, "wait_s": wait_s})
        return None if session_id is None else int(session_id)


@asynccontextmanager
async def _keep_in_use(lane: Lane, allowance: Allowance) -> AsyncIterator[None]:
    """Count the lane as busy while it runs no statement.

    As an idle one, it would be closed, or would take the place of an idle connection that the next task needs.
    """
    await allowance.enter(lane, asyncio.get_running_loop().time() + CALL_TIMEOUT_S)
    try:
        yield
    finally:
        allowance.leave(lane)
