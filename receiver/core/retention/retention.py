"""A worker's background job that periodically deletes old tasks from Orbit and from the receiver's tables.

Each pass deletes in Orbit first. The receiver's rows follow once Orbit no longer has the task, because until then they
are needed to recognise a delivery or a replay as a duplicate. Each deletion is a small transaction that can be
repeated. So any number of workers can run this job at once, and the next pass finishes an interrupted one.
"""

from __future__ import annotations

import asyncio
import random
import time
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from msgspec import UNSET
from msgspec.structs import replace

from orbit.mysql.errors import DatabaseError
from orbit.protocol.http.removal import KEEP_MAX, RemoveTasks, describe_holder
from orbit.protocol.json.values import format_time, parse_time
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from orbit.sdk import OrbitError
from receiver.core.records import state
from receiver.core.records.access import RowReader
from receiver.core.records.outbox import pruning as outbox
from receiver.core.repair import RepairRefused
from receiver.core.restore.gap import find_missed
from receiver.core.restore.loss import LossCheck
from receiver.core.retention import horizon
from receiver.core.retention.cleaner import load_cleaners
from receiver.core.retention.common import run_paced
from receiver.core.retention.dependencies import Dependencies
from receiver.core.retention.owed import before_failing_results, refuse_during_rebuild, refuse_while_missed
from receiver.core.retention.removal import Cutoffs
from receiver.core.retention.sweep import Sweep

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from typing import Never

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.config.retention import Retention
    from receiver.core.settings import ConsumeSettings

PASS_INTERVAL: Final = timedelta(minutes=5)
FIRST_PASS_WITHIN_S: Final = 5.0
"""The first pass comes soon, so that frequent restarts do not prevent it."""
THOROUGH_EVERY_S: Final = 3600.0
"""The time between thorough passes, which also do the expensive work."""

T = TypeVar("T")

_log: Final = get_logger("receiver.repair.prune.retention")  # users' filters know this name


class RetentionJob:
    """Deletes old data periodically.

    `check_fence` raises while a backup is being restored, so that nothing is deleted then; see
    `receiver.core.restore.fence`. `earlier_names` are former names of the receiver, whose rows are deleted too.
    """

    def __init__(
        self,
        client: OrbitClient,
        lanes: LanePool,
        settings: ConsumeSettings,
        check_fence: Callable[[Transaction], Awaitable[None]],
        earlier_names: Sequence[str] = (),
    ) -> None:
        self.client = client
        self.lanes = lanes
        self.settings = settings
        self._check_fence = check_fence
        self._names = (settings.consumer_name, *earlier_names)
        self._queue_id = settings.credentials.queue_id
        self._check_rebuild = partial(refuse_during_rebuild, queue_id=self._queue_id, names=self._names)
        self._rows = RowReader(lanes, settings.scope, state.CALL_TIMEOUT_S)
        self._loss_check = LossCheck(client, lanes, settings.scope, settings.subscription_id)
        self._next_thorough_pass_at = 0.0
        self._may_delete_exceptions = True
        self._held_by: Sequence[str] = ()
        self._has_overdue_result = False
        self._failing: set[str] = set()
        self._cleaners = load_cleaners()

    @watched("retention")
    async def run(self, retention: Retention | None) -> Never:
        every_s = min(PASS_INTERVAL, retention.finished if retention else PASS_INTERVAL).total_seconds()
        await asyncio.sleep(min(every_s, FIRST_PASS_WITHIN_S) * random.uniform(0.5, 1))  # noqa: S311 - spreads the workers
        while True:
            if retention and (reason := await self.new_failure("tasks", self.run_once(retention))):
                _log.warning("old tasks not removed", reason=reason)
            for cleaner in self._cleaners:
                await cleaner.remove_expired(self)
            with idle():
                await asyncio.sleep(every_s * random.uniform(0.75, 1))  # noqa: S311

    async def new_failure(self, kind: str, work: Awaitable[None]) -> str | None:
        """Return why `work` has failed, in a form that is safe to log, unless it has failed the last time too."""
        try:
            await work
        except (DatabaseError, OrbitError, RepairRefused) as error:
            reason = str(error)
        except Exception as error:  # noqa: BLE001 - tasks and deliveries must go on; its text could have data
            reason = f"unexpected {type(error).__name__}"
        else:
            self._failing.discard(kind)
            return None
        is_new = kind not in self._failing
        self._failing.add(kind)
        return reason if is_new else None

    async def run_once(self, retention: Retention) -> None:
        """Remove what is too old now. Raises RepairRefused, OrbitError and DatabaseError. Safe to cancel."""
        # After a restore, the inbox can lack results that only a replay from Orbit brings back, so Orbit must keep
        # them. Orbit's time is read before that check, so that the check covers every task which this pass can delete.
        status = await self.client.get_removal(self._queue_id)
        orbit_now = parse_time(status.now, "now")
        if await self._loss_check.find_missing():
            raise RepairRefused("acknowledged results are not stored, and a replay needs them; run: receiver status")
        refuse_while_missed(await find_missed(self.client, self.lanes, self.settings))
        await self.lanes.read(self._check_rebuild, budget_s=state.CALL_TIMEOUT_S)
        # Each side measures the periods by its own clock, so `cutoffs` is for the receiver's tables, and `request` for
        # Orbit.
        now = await self._rows.now()
        cutoffs = Cutoffs(finished=now - retention.finished, failed=now - retention.failed)
        request = RemoveTasks(
            finished_before=format_time(orbit_now - retention.finished),
            failed_before=format_time(orbit_now - retention.failed),
            keep_keys=await self._keys_to_keep(cutoffs),
        )
        in_orbit = await self._remove_in_orbit(request)
        for cleaner in self._cleaners:
            await cleaner.before_sweep(self, cutoffs)
        owed_since = await before_failing_results(self._rows, orbit_now) or orbit_now
        swept = self._hold_back(cutoffs, now, owed_for=orbit_now - min(owed_since, horizon.deliverable_since(status)))
        sweep = Sweep(self.client, self.lanes, self._commit_sweep, self.settings, swept, owed_since=owed_since)
        thorough = time.monotonic() >= self._next_thorough_pass_at
        for name in self._names:
            await sweep.remove_from_inbox(name, thorough=thorough)
            await sweep.remove_from_quarantine(name)
            if self._may_delete_exceptions or thorough:  # or each pass would repeat the warning
                self._may_delete_exceptions = await sweep.remove_failures(name)
            if thorough:
                await sweep.remove_families(name)
        await sweep.remove_discarded_from_outbox()
        if thorough:
            await sweep.remove_unanswered_from_outbox()
            self._next_thorough_pass_at = time.monotonic() + THOROUGH_EVERY_S
        if in_orbit or sweep.removed_views:
            _log.info("old tasks removed", in_orbit=in_orbit, views=sweep.removed_views)
        for cleaner in reversed(self._cleaners):
            await cleaner.after_sweep(self, cutoffs, thorough=thorough)

    def _hold_back(self, cutoffs: Cutoffs, now: datetime, *, owed_for: timedelta) -> Cutoffs:
        """Keep the rows that are newer than a result which the handler has yet to get.

        Only a time records which rows were deleted, and it must stay before that result. So if a separate Orbit is
        restored, nothing would show that the handler has had the newer ones. A period under CLOCK_MARGIN accepts that.
        """
        if self.settings.embedded or now - cutoffs.finished < horizon.CLOCK_MARGIN:
            return cutoffs
        limit = now - owed_for
        is_overdue = limit + horizon.CLOCK_MARGIN < cutoffs.finished  # `owed_for` includes the margin
        if is_overdue and not self._has_overdue_result:
            _log.warning("old tasks held back", reason="an older result is not stored yet; run: receiver status")
        self._has_overdue_result = is_overdue
        return Cutoffs(finished=min(cutoffs.finished, limit), failed=min(cutoffs.failed, limit))

    async def _keys_to_keep(self, cutoffs: Cutoffs) -> tuple[str, ...]:
        """Return the keys of the tasks that Orbit must not delete, however old they are.

        These are the keys of `_keys_in_doubt`, and those of the failed tasks that block other tasks, so that an
        operator can still retry them. A request takes at most KEEP_MAX keys, and nothing may be deleted if there are
        more. Sparing all failed tasks would not do, because a cancelled one blocks too, and counts as finished.
        """
        in_doubt = await self._keys_in_doubt(cutoffs)
        room = KEEP_MAX - len(in_doubt)
        blocking = await Dependencies(self.lanes, self._queue_id).find_blocking_failures(room + 1)
        if len(blocking) > room:
            raise RepairRefused(
                f"more than {room} failed tasks must be kept for the tasks that wait for them: retry them, or discard"
                " the held tasks; run: receiver status"
            )
        return (*in_doubt, *blocking)

    async def _keys_in_doubt(self, cutoffs: Cutoffs) -> tuple[str, ...]:
        """Return the keys of old rows that wait in the outbox.

        The relay may have submitted such a row and died before it could record that. The row is then submitted again,
        and its task would run twice if Orbit had forgotten the key.
        """
        rows = await self._rows.fetch(outbox.WAITING_KEYS, before=cutoffs.finished, most=KEEP_MAX + 1)
        if len(rows) > KEEP_MAX:
            raise RepairRefused(f"more than {KEEP_MAX} tasks have waited in the outbox for longer than the retention")
        return tuple(key.decode() for (key,) in rows if key.isascii())  # Orbit accepts no other key

    async def _remove_in_orbit(self, request: RemoveTasks) -> int:
        count = 0
        while True:
            await self.lanes.read(self._check_fence, budget_s=state.CALL_TIMEOUT_S)
            answer = await run_paced(self.client.remove_tasks(self._queue_id, request))
            count += answer.removed
            if answer.next is UNSET:
                self._warn_of_holders(answer.held_by or ())
                return count
            request = replace(request, after=answer.next)

    def _warn_of_holders(self, held_by: Sequence[str]) -> None:
        """Log each paused subscription when it begins to keep old tasks, and not again in every pass."""
        for subscription_id in held_by:
            if subscription_id not in self._held_by:
                _log.warning("old tasks held back", reason=describe_holder(subscription_id))
        self._held_by = held_by

    async def _commit_sweep(self, work: Callable[[Transaction], Awaitable[T]]) -> T:
        async def unless_rebuilding(tx: Transaction) -> T:
            result = await work(tx)
            await self._check_rebuild(tx)
            return result

        return await self.commit(unless_rebuilding)

    async def commit(self, work: Callable[[Transaction], Awaitable[T]]) -> T:
        """Run a transaction that fails while a backup is being loaded."""

        async def fenced(tx: Transaction) -> T:
            result = await work(tx)
            await self._check_fence(tx)
            return result

        return await self.lanes.run_again(fenced, budget_s=state.CALL_TIMEOUT_S)
