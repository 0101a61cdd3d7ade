"""A worker's background job that periodically deletes old tasks from Orbit and from the receiver's tables.

Each pass deletes in Orbit first. The receiver's rows follow once Orbit no longer has the task, because until then they
are needed to recognise a delivery or a replay as a duplicate. Each deletion is a small transaction that can be
repeated. So any number of workers can run this job at once, and the next pass finishes an interrupted one.

The job also deletes two things that have periods of their own, even if no retention is set: the expired rows of
Celery's result backend, and the messages that `first_time` has recorded.
"""

from __future__ import annotations

import asyncio
import random
import time
from datetime import timedelta
from typing import TYPE_CHECKING, Final, TypeVar

from msgspec import UNSET
from msgspec.structs import replace

from orbit.mysql.errors import NO_SUCH_TABLE, TABLE_DENIED, DatabaseError, NotCommitted
from orbit.protocol.http.removal import KEEP_MAX, RemoveTasks, describe_holder
from orbit.protocol.json.values import format_time, parse_time
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from orbit.sdk import OrbitError
from receiver.celery.retention.expiry import remove_expired
from receiver.celery.retention.leftovers import LeftoverCleanup
from receiver.core.records import state
from receiver.core.records.access import RowReader, if_migrated
from receiver.core.records.outbox import pruning as outbox
from receiver.core.repair import RepairRefused
from receiver.core.restore.loss import LossCheck
from receiver.core.retention.common import run_paced
from receiver.core.retention.dependencies import Dependencies
from receiver.core.retention.removal import Cutoffs
from receiver.core.retention.requirements import advice_to_grant
from receiver.core.retention.sweep import Sweep
from receiver.flows.retention.joins import JoinCleanup
from receiver.receipts.retention.databases import other_aliases, remove_messages_in
from receiver.receipts.retention.messages import OldMessages, describe_ambiguous_period
from receiver.receipts.retention.receipts import ReceiptCleanup, may_write_receipts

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


async def _run_and_explain_failure(work: Awaitable[None]) -> str | None:
    """Return None if `work` succeeds, or else the reason for its failure, in a form that is safe to log."""
    try:
        await work
    except (DatabaseError, OrbitError, RepairRefused) as error:
        return str(error)
    except Exception as error:  # noqa: BLE001 - tasks and deliveries must go on; its text could have data
        return f"unexpected {type(error).__name__}"
    return None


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
        self._client = client
        self._lanes = lanes
        self._settings = settings
        self._check_fence = check_fence
        self._names = (settings.consumer_name, *earlier_names)
        self._queue_id = settings.credentials.queue_id
        self._rows = RowReader(lanes, settings.scope, state.CALL_TIMEOUT_S)
        self._loss_check = LossCheck(client, lanes, settings.scope, settings.subscription_id)
        self._next_thorough_pass_at = 0.0
        self._kept_all_failures = True
        self._may_delete_exceptions = True
        self._held_by: Sequence[str] = ()

    @watched("retention")
    async def run(self, retention: Retention | None) -> Never:
        if reason := describe_ambiguous_period(self._settings):
            _log.warning("retention may not be as meant", reason=reason)
        every_s = min(PASS_INTERVAL, retention.finished if retention else PASS_INTERVAL).total_seconds()
        await asyncio.sleep(min(every_s, FIRST_PASS_WITHIN_S) * random.uniform(0.5, 1))  # noqa: S311 - spreads the workers
        # Each kind of failure is only logged when it begins, and not again in every pass.
        tasks_failed = results_failed = messages_failed = False
        failed_by_alias: dict[str, bool] = {}
        while True:
            reason = await _run_and_explain_failure(self.run_once(retention)) if retention else None
            if reason is not None and not tasks_failed:
                _log.warning("old tasks not removed", reason=reason)
            tasks_failed = reason is not None
            reason = await _run_and_explain_failure(self.expire())
            if reason is not None and not results_failed:
                _log.warning("expired results not removed", reason=reason)
            results_failed = reason is not None
            reason = await _run_and_explain_failure(self.remove_messages())
            if reason is not None and not messages_failed:
                _log.warning("old messages not removed", reason=reason)
            messages_failed = reason is not None
            for alias in other_aliases():
                reason = await _run_and_explain_failure(self._remove_other_messages(alias))
                if reason is not None and not failed_by_alias.get(alias):
                    _log.warning("old messages not removed", reason=reason)
                failed_by_alias[alias] = reason is not None
            with idle():
                await asyncio.sleep(every_s * random.uniform(0.75, 1))  # noqa: S311

    async def expire(self) -> None:
        """Remove Celery's expired results. Raises RepairRefused and DatabaseError. Safe to cancel."""
        try:
            await remove_expired(self._lanes, self._commit)
        except NotCommitted as error:
            if error.errno != TABLE_DENIED:
                raise
            advice = await advice_to_grant(self._lanes)
            raise RepairRefused(f"the account lacks DELETE on receiver_results; {advice}") from error

    async def remove_messages(self) -> None:
        """Remove the old messages of `first_time`. Raises RepairRefused and DatabaseError. Safe to cancel."""
        if (period := self._settings.message_retention) is None:
            return
        messages = OldMessages(self._lanes, period)
        try:
            # With the default period, the application perhaps never calls `first_time`. So a missing table or privilege
            # is only an error if it has chosen a period itself.
            is_chosen = self._settings.chosen_message_retention is not None
            if not await (messages.exist() if is_chosen else if_migrated(messages.exist())):
                return
            count = await messages.remove(self._commit)
        except NotCommitted as error:
            if error.errno == NO_SUCH_TABLE:
                raise RepairRefused("the database lacks receiver_messages; run: receiver migrate") from error
            if error.errno != TABLE_DENIED:
                raise
            advice = await advice_to_grant(self._lanes, "SELECT, DELETE")
            raise RepairRefused(f"the account lacks SELECT or DELETE on receiver_messages; {advice}") from error
        if count:
            _log.info("old messages removed", messages=count)

    async def _remove_other_messages(self, alias: str) -> None:
        period = self._settings.message_retention
        if period is not None and (count := await remove_messages_in(alias, period)):
            _log.info("old messages removed", messages=count, database=alias)

    async def run_once(self, retention: Retention) -> None:
        """Remove what is too old now. Raises RepairRefused, OrbitError and DatabaseError. Safe to cancel."""
        # After a restore, the inbox can lack results that only a replay from Orbit brings back, so Orbit must keep
        # them. Orbit's time is read before that check, so that the check covers every task which this pass can delete.
        orbit_now = parse_time((await self._client.get_removal(self._queue_id)).now, "now")
        if await self._loss_check.find_missing():
            raise RepairRefused("acknowledged results are not stored, and a replay needs them; run: receiver status")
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
        may_delete_receipts = await self._remove_receipts(cutoffs)
        sweep = Sweep(self._client, self._lanes, self._commit, self._settings, cutoffs)
        thorough = time.monotonic() >= self._next_thorough_pass_at
        joins = JoinCleanup(self._client, self._lanes, self._commit)
        leftovers = LeftoverCleanup(self._client, self._lanes, self._commit)
        await joins.remove_finished(cutoffs)  # first, because a join keeps the rows of its members
        # This must come before any row of the outbox is deleted, or a large message that was stored before its task
        # would stay.
        await leftovers.start_aging_bodies()
        for name in self._names:
            await sweep.remove_from_inbox(name, thorough=thorough)
            await sweep.remove_from_quarantine(name)
            if self._may_delete_exceptions or thorough:  # or each pass would repeat the warning
                self._may_delete_exceptions = await sweep.remove_failures(name)
        await sweep.remove_discarded_from_outbox()
        if thorough:
            await sweep.remove_unanswered_from_outbox()
            await joins.remove_broken_chords(cutoffs.failed)
            await joins.remove_rows_without_chords(cutoffs.failed)
            self._next_thorough_pass_at = time.monotonic() + THOROUGH_EVERY_S
        if in_orbit or sweep.removed_views:
            _log.info("old tasks removed", in_orbit=in_orbit, views=sweep.removed_views)
        await leftovers.remove_control_messages()
        await leftovers.remove_bodies(cutoffs.finished)
        await leftovers.remove_revocations(cutoffs.failed)
        if not may_delete_receipts:
            raise RepairRefused(f"the account lacks DELETE on receiver_receipts; {await advice_to_grant(self._lanes)}")

    async def _remove_receipts(self, cutoffs: Cutoffs) -> bool:
        """Delete the old receipts of `once`. Return False if some are due, but the account may not delete them.

        The pass then goes on, because tasks without receipts can still be deleted.
        """
        receipts = ReceiptCleanup(self._client, self._lanes, self._commit, cutoffs)
        # If the application uses `once` and we cannot read the receipts, any key could have some, so the pass must
        # stop. Deleting a task frees its key, and a new task with that key would find the old receipts and skip its
        # steps.
        if may_write_receipts() and await receipts.is_table_hidden():
            advice = await advice_to_grant(self._lanes, "SELECT, DELETE")
            raise RepairRefused(f"the account lacks SELECT on receiver_receipts; {advice}")
        try:
            await receipts.remove()
        except NotCommitted as error:
            if error.errno != TABLE_DENIED:
                raise
            return False
        return True

    async def _keys_to_keep(self, cutoffs: Cutoffs) -> tuple[str, ...]:
        """Return the keys of the tasks that Orbit must not delete, however old they are.

        Those of `_keys_in_doubt` come first, because deleting them could make a task run twice. A request takes at most
        KEEP_MAX keys. The remaining room is for the failed tasks that block other tasks, so that an operator can still
        retry them.
        """
        in_doubt = await self._keys_in_doubt(cutoffs)
        room = KEEP_MAX - len(in_doubt)
        blocking = await Dependencies(self._lanes, self._queue_id).find_blocking_failures(room + 1)
        if len(blocking) > room and self._kept_all_failures:
            _log.warning("not all failed tasks are kept for the tasks that wait for them", kept=room)
        self._kept_all_failures = len(blocking) <= room
        return (*in_doubt, *blocking[:room])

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
            await self._lanes.read(self._check_fence, budget_s=state.CALL_TIMEOUT_S)
            answer = await run_paced(self._client.remove_tasks(self._queue_id, request))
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

    async def _commit(self, work: Callable[[Transaction], Awaitable[T]]) -> T:
        """Run a transaction that fails while a backup is being loaded."""

        async def fenced(tx: Transaction) -> T:
            result = await work(tx)
            await self._check_fence(tx)
            return result

        return await self._lanes.run_again(fenced, budget_s=state.CALL_TIMEOUT_S)
