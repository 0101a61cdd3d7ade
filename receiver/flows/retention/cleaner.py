"""When joins are deleted, by a worker's retention and by `receiver prune`."""

from __future__ import annotations

from typing import Final

from receiver.core.command.pruning import ACCOUNT_ADVICE, PruneRun
from receiver.core.retention.cleaner import Cleaner
from receiver.core.retention.horizon import read_horizon
from receiver.core.retention.removal import Cutoffs
from receiver.core.retention.retention import RetentionJob
from receiver.flows.retention.joins import JoinCleanup

DENIALS: Final = {
    "if_mysql_denies": f"old joins and expired results stay; {ACCOUNT_ADVICE} SELECT, UPDATE and DELETE on the tables",
    "if_orbit_denies": "old joins stay; asking whether Orbit can still retry their tasks takes tasks:read",
}


class FlowsCleaner(Cleaner):
    async def before_sweep(self, job: RetentionJob, cutoffs: Cutoffs) -> None:
        await JoinCleanup(job.client, job.lanes, job.commit).remove_finished(cutoffs)

    async def after_sweep(self, job: RetentionJob, cutoffs: Cutoffs, *, thorough: bool) -> None:
        if thorough:
            joins = JoinCleanup(job.client, job.lanes, job.commit)
            await joins.remove_broken_chords(cutoffs.failed)
            await joins.remove_rows_without_chords(cutoffs.failed)

    async def before_prune(self, run: PruneRun) -> None:
        async with run.session(**DENIALS) as (client, lane, commit, cutoff):
            joins = JoinCleanup(client, lane, commit)
            if await joins.exist():
                await joins.remove_finished(Cutoffs(finished=cutoff, failed=cutoff))
                # A chord is broken if it can never complete. A member without a row in the outbox does not prove that,
                # because this command deletes the row of a failed member even while Orbit can still retry it. So the
                # chord must also be older than every delivery that Orbit has.
                oldest = (await read_horizon(client)).oldest
                await joins.remove_broken_chords(min(cutoff, oldest.replace(tzinfo=None)) if oldest else cutoff)
            await joins.remove_rows_without_chords(cutoff)
