"""When the rows of Celery's tables are deleted, by a worker's retention and by `receiver prune`."""

from __future__ import annotations

from typing import Final

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import get_logger
from receiver.celery.retention.expiry import remove_expired
from receiver.celery.retention.leftovers import LeftoverCleanup
from receiver.core.command.pruning import ACCOUNT_ADVICE, PruneRun
from receiver.core.repair import RepairRefused
from receiver.core.retention.cleaner import Cleaner
from receiver.core.retention.removal import Cutoffs
from receiver.core.retention.requirements import advice_to_grant
from receiver.core.retention.retention import RetentionJob
from receiver.flows.retention.cleaner import DENIALS

_log: Final = get_logger("receiver.repair.prune.retention")  # users' filters know this name


class CeleryCleaner(Cleaner):
    async def before_sweep(self, job: RetentionJob, cutoffs: Cutoffs) -> None:
        await LeftoverCleanup(job.client, job.lanes, job.commit).start_aging_bodies()

    async def after_sweep(self, job: RetentionJob, cutoffs: Cutoffs, *, thorough: bool) -> None:
        leftovers = LeftoverCleanup(job.client, job.lanes, job.commit)
        await leftovers.remove_control_messages()
        await leftovers.remove_bodies(cutoffs.finished)
        await leftovers.remove_revocations(cutoffs.failed)

    async def remove_expired(self, job: RetentionJob) -> None:
        if reason := await job.new_failure("results", expire(job)):
            _log.warning("expired results not removed", reason=reason)

    async def before_prune(self, run: PruneRun) -> None:
        async with run.session(**DENIALS) as (client, lane, commit, _):
            await remove_expired(lane, commit)
            await LeftoverCleanup(client, lane, commit).start_aging_bodies()

    async def after_prune(self, run: PruneRun) -> None:
        advice = {
            "if_mysql_denies": (
                f"old rows of receiver_revocations or receiver_bodies stay; {ACCOUNT_ADVICE} SELECT and DELETE on both"
            ),
            "if_orbit_denies": (
                "old rows of receiver_bodies stay; asking whether Orbit still needs them takes tasks:read"
            ),
        }
        async with run.session(**advice) as (client, lane, commit, cutoff):
            leftovers = LeftoverCleanup(client, lane, commit)
            await leftovers.remove_control_messages()
            await leftovers.remove_revocations(cutoff)
            await leftovers.remove_bodies(cutoff)


async def expire(job: RetentionJob) -> None:
    """Remove Celery's expired results. Raises RepairRefused and DatabaseError. Safe to cancel."""
    try:
        await remove_expired(job.lanes, job.commit)
    except NotCommitted as error:
        if error.errno != TABLE_DENIED:
            raise
        advice = await advice_to_grant(job.lanes)
        raise RepairRefused(f"the account lacks DELETE on receiver_results; {advice}") from error
