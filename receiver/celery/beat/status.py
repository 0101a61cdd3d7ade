"""Report which worker runs Celery's scheduler for `receiver work --beat`, and whether an operator must step in."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.page.problem import Problem
from orbit.page.words import span
from orbit.protocol.json.values import format_time
from orbit.runtime import metrics
from orbit.runtime.recent import CachedValue
from receiver.celery.records.beat.entries import read_entries
from receiver.celery.records.beat.lease import LEASE_NAME, read_lease
from receiver.core.observe.monitor import COUNT_INTERVAL_S, DATABASE_TIMEOUT_S
from receiver.core.observe.service import Service
from receiver.core.observe.survey import QUERY_TIMEOUT_S, Examination
from receiver.core.records import state

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.celery.records.beat.entries import BeatEntry
    from receiver.celery.records.beat.lease import Lease

MAX_LEADERLESS_S: Final = 60.0
"""A shorter time without a leader is just a takeover or a restart. `status` allows an unsent task the same time."""


class BeatStore:
    """Reads the lease and the entries of one receiver. The methods raise DatabaseError, and are safe to cancel."""

    def __init__(self, lanes: Lane | LanePool, scope: Mapping[str, str], *, budget_s: float) -> None:
        self._lanes, self._scope, self._budget_s = lanes, scope, budget_s

    async def lease(self) -> Lease | None:
        """Return the lease, or None if the workers do not use `--beat`."""
        return await self._lanes.read(lambda tx: read_lease(tx, self._scope), budget_s=self._budget_s)

    async def entries(self, lease: Lease | None) -> list[BeatEntry]:
        """Return the schedule's entries, sorted by name and limited in number.

        Without a lease there are none, and their table may be missing.
        """
        if lease is None:
            return []
        return await self._lanes.read(lambda tx: read_entries(tx, self._scope), budget_s=self._budget_s)

    async def dismiss(self) -> bool:
        """Forget that the workers have used `--beat`, unless there is a leader. Return whether anything was changed."""

        async def work(transaction: Transaction) -> bool:
            await state.read(transaction, self._scope, LEASE_NAME, lock=True)  # a worker may just be taking over
            if is_vacant := _is_vacant(await read_lease(transaction, self._scope)):
                await state.write(transaction, self._scope, LEASE_NAME, "")
            return is_vacant

        return _is_vacant(await self.lease()) and await self._lanes.run(work, budget_s=self._budget_s)


def _is_vacant(lease: Lease | None) -> bool:
    """Whether `--beat` has been used, but no worker holds the lease now."""
    return lease is not None and not lease.is_held


def is_scheduler_working(lease: Lease) -> bool:
    """Whether the schedule's tasks are being sent. No I/O.

    A held lease is not enough: if the scheduler keeps failing, the workers still hold the lease one after another.
    """
    return lease.is_held and lease.holder.failure is None


def beat_problems(lease: Lease | None) -> Iterator[Problem]:
    """Yield the problem of the scheduler, if it has one. No I/O.

    A team that has stopped using `--beat` looks the same as one whose workers have lost the option by accident. So a
    missing leader stays a problem until an operator dismisses it.
    """
    if lease is None:
        return
    # `holder` is the leader, or the last one. `vacant_s` is negative while the lease is held.
    holder, vacant_s = lease.holder, (lease.now - lease.until).total_seconds()
    if vacant_s > MAX_LEADERLESS_S:
        failure = f", and {holder.failure}" if holder.failure else ""
        yield Problem(
            source="beat",
            title=f"No worker has been in charge of Celery's schedule for {span(vacant_s)}",
            advice=f"The last one was {holder.worker}{failure}. Start a worker with --beat. If you have gone back to"
            " `celery beat`, or need no schedule any more, run:",
            command="receiver dismiss",
            section="ReceiverBeatDown",
            urgent=True,
        )
    elif holder.failure:
        yield Problem(
            source="beat",
            title=f"Celery's scheduler does not work: {holder.failure}",
            advice="The workers with --beat take turns at it. Their logs have the details.",
            section="ReceiverBeatDown",
            urgent=True,
        )


async def examine(survey: Examination) -> None:
    """Add the leader, the entries and the problem, if the workers use `--beat`. Raises NotCommitted. Safe to cancel."""
    store = BeatStore(survey.lanes, survey.settings.scope, budget_s=QUERY_TIMEOUT_S)
    if (lease := await store.lease()) is None:
        return
    survey.fields["beat_in_charge"] = lease.holder.worker if lease.is_held else None
    survey.fields["beat_entries"] = [
        entry._asdict() | {"last_run_at": entry.last_run_at and format_time(entry.last_run_at)}
        for entry in ([] if survey.is_brief else await store.entries(lease))
    ]
    if not survey.is_paused:  # during a restore, the lease is that of the backup
        survey.problems += beat_problems(lease)


class BeatMetrics(Service):
    def __init__(self, lanes: LanePool, scope: Mapping[str, str]) -> None:
        self._store = BeatStore(lanes, scope, budget_s=DATABASE_TIMEOUT_S)
        self._lease = CachedValue(self._read_lease, every_s=COUNT_INTERVAL_S)

    async def metrics(self, database_answers: Callable[[], Awaitable[bool]]) -> bytes:
        lease = await self._lease.get() if await database_answers() else None
        in_charge = metrics.gauge(
            "receiver_beat_in_charge",
            "1 for the worker that runs Celery's scheduler; 0 for the last one if there is no leader or it fails."
            " Absent before the first --beat, and after `receiver dismiss`.",
            {} if lease is None else {lease.holder.worker: is_scheduler_working(lease)},
            "worker",
        )
        return metrics.text([in_charge])

    async def close(self) -> None:
        await self._lease.close()

    async def _read_lease(self) -> Lease | None:
        try:
            return await self._store.lease()
        except DatabaseError:
            return None
