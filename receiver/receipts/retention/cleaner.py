"""When receipts and messages are deleted, by a worker's retention and by `receiver prune`."""

from __future__ import annotations

from typing import Final

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import get_logger
from receiver.core.command.pruning import ACCOUNT_ADVICE, PruneRun
from receiver.core.repair import RepairRefused
from receiver.core.retention.cleaner import Cleaner
from receiver.core.retention.removal import Cutoffs
from receiver.core.retention.requirements import advice_to_grant
from receiver.core.retention.retention import RetentionJob
from receiver.receipts.retention.databases import other_aliases, remove_messages_in
from receiver.receipts.retention.messages import OldMessages
from receiver.receipts.retention.receipts import ReceiptCleanup

_log: Final = get_logger("receiver.repair.prune.retention")  # users' filters know this name


class ReceiptsCleaner(Cleaner):
    _is_denied = False

    async def before_sweep(self, job: RetentionJob, cutoffs: Cutoffs) -> None:
        self._is_denied = False
        try:
            await ReceiptCleanup(job.client, job.lanes, job.commit, cutoffs).remove()
        except NotCommitted as error:
            if error.errno != TABLE_DENIED:
                raise
            self._is_denied = True  # the pass goes on, because tasks without receipts can still be deleted

    async def after_sweep(self, job: RetentionJob, cutoffs: Cutoffs, *, thorough: bool) -> None:
        if self._is_denied:
            raise RepairRefused(f"the account lacks DELETE on receiver_receipts; {await advice_to_grant(job.lanes)}")

    async def remove_expired(self, job: RetentionJob) -> None:
        if reason := await job.new_failure("messages", remove_messages(job)):
            _log.warning("old messages not removed", reason=reason)
        for alias in other_aliases():
            if reason := await job.new_failure(f"messages in {alias}", _remove_other_messages(job, alias)):
                _log.warning("old messages not removed", reason=reason)

    async def before_prune(self, run: PruneRun) -> None:
        advice = {
            "if_mysql_denies": f"old rows of receiver_receipts stay; {ACCOUNT_ADVICE} SELECT and DELETE",
            "if_orbit_denies": (
                "old rows of receiver_receipts stay; asking whether Orbit still needs them takes tasks:read"
            ),
        }
        async with run.session(**advice) as (client, lane, commit, cutoff):
            # `Cutoffs` can keep failed tasks for longer than others, but this command has one period for both.
            await ReceiptCleanup(client, lane, commit, Cutoffs(finished=cutoff, failed=cutoff)).remove()


async def remove_messages(job: RetentionJob) -> None:
    """Remove the old messages of `first_time`. Raises RepairRefused and DatabaseError. Safe to cancel."""
    if (period := job.settings.message_retention) is None:
        return
    messages = OldMessages(job.lanes, period)
    try:
        if not await messages.exist():
            return
        count = await messages.remove(job.commit)
    except NotCommitted as error:
        if error.errno != TABLE_DENIED:
            raise
        advice = await advice_to_grant(job.lanes, "SELECT, DELETE")
        raise RepairRefused(f"the account lacks SELECT or DELETE on receiver_messages; {advice}") from error
    if count:
        _log.info("old messages removed", messages=count)


async def _remove_other_messages(job: RetentionJob, alias: str) -> None:
    period = job.settings.message_retention
    if period is not None and (count := await remove_messages_in(alias, period)):
        _log.info("old messages removed", messages=count, database=alias)
