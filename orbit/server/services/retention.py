"""Remove finished tasks that a queue does not keep any longer.

A queue keeps everything until an administrator sets its `retention_days`. A task is removed when it has been in a final
state for so long and all its events were acknowledged. So a consumer that was down for a month still gets its events.
Tasks in NEEDS_REVIEW are never removed, because they wait for a person.

With a task go its attempts with their reports and receipts, its events and their deliveries. Afterwards, the receipts
of the operation keys are removed too, and workers that have ended. The audit stays. All this happens in small
transactions that skip locked rows, so several nodes can do it at the same time.
"""

from __future__ import annotations

from collections import Counter
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

from orbit.server.decide.task import COMPLETED
from orbit.server.records import retention as sql

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

TABLES: Final = (*sql.REMOVE, "operations", "worker_instances")
"""The tables that lose rows."""
PAGE: Final = 1_000
BATCH: Final = 100
_LONG_AGO: Final = datetime(1000, 1, 1)  # noqa: DTZ001 - the first DATETIME, in UTC as all of them


class Retention:
    """Removes what is too old. `removed` counts the rows by table since the start."""

    def __init__(self, pool: LanePool, budget_s: float) -> None:
        self._pool = pool
        self._budget_s = budget_s
        self.removed: Counter[str] = Counter()

    async def run_once(self) -> None:
        """Remove everything that is too old now. Raises the errors of `LanePool.run`. Safe to cancel and to repeat."""
        queues = await self._fetch(sql.QUEUES)
        for queue_id, days in queues:
            async for page in self._old(queue_id, days):
                for start in range(0, len(page), BATCH):
                    await self._remove_tasks(queue_id, page[start : start + BATCH])
        if queues:
            await self._remove_receipts()
            await self._remove_instances()

    async def count(self) -> dict[str, int]:
        """Return how many tasks `run_once` would remove now, by queue."""
        found: dict[str, int] = {}
        for queue_id, days in await self._fetch(sql.QUEUES):
            found[queue_id] = 0
            async for page in self._old(queue_id, days):
                found[queue_id] += len(await self._fetch(sql.REMOVABLE, task_ids=page))
        return found

    async def _old(self, queue_id: str, days: int) -> AsyncIterator[list[str]]:
        """Read the ids of all tasks that have been finished for so long, page by page."""
        for (application_id,) in await self._fetch(sql.APPLICATIONS, queue_id=queue_id):
            for state in sorted(COMPLETED):
                place: tuple[datetime, str] = (_LONG_AGO, "")
                scope = {"queue_id": queue_id, "application_id": application_id, "state": state.value, "days": days}
                while rows := await self._fetch(sql.OLD, **scope, at=place[0], task_id=place[1], page=PAGE):
                    yield [task_id for _, task_id in rows]
                    place = rows[-1]

    async def _remove_tasks(self, queue_id: str, task_ids: Sequence[str]) -> None:
        async def work(tx: Transaction) -> dict[str, int]:
            found = _column(await tx.fetch(sql.LOCK_REMOVABLE, {"task_ids": task_ids}))
            if not found:
                return {}
            await tx.execute(sql.NOTE_REMOVAL, {"queue_id": queue_id, "task_ids": found})
            event_ids = _column(await tx.fetch(sql.EVENTS, {"task_ids": found}))
            rows = {"tasks": {"task_ids": found}, "events": {"event_ids": event_ids}}
            delivered = await tx.fetch(sql.DELIVERIES, {"queue_id": queue_id, "event_ids": event_ids})
            rows["deliveries"] = {"delivery_nos": _column(delivered)}
            if delivered:
                await tx.execute(sql.REMEMBER, rows["deliveries"])
                for subscription_id, first in await tx.fetch(sql.FIRST_REMEMBERED, {"queue_id": queue_id}):
                    if first is not None:
                        await tx.execute(sql.FORGET, {"subscription_id": subscription_id, "before": first})
            attempt_ids = _column(await tx.fetch(sql.ATTEMPTS, {"task_ids": found}))
            rows |= {table: {"attempt_ids": attempt_ids} for table in ("attempts", "evidence", "worker_receipts")}
            return {
                table: (await tx.execute(statement, rows[table])).rowcount
                for table, statement in sql.REMOVE.items()
                if all(rows[table].values())
            }

        self.removed.update(await self._pool.run_again(work, budget_s=self._budget_s))

    async def _remove_receipts(self) -> None:
        place: tuple[str, ...] = ("", "", "", "")
        names = ("namespace_id", "application_id", "kind", "operation_key")
        while rows := await self._fetch(sql.RECEIPTS, **dict(zip(names, place, strict=True)), page=PAGE):
            place = tuple(rows[-1][:4])
            gone: dict[tuple[str, ...], list[str]] = {}
            for *scope, key, is_gone in rows:
                if is_gone:
                    gone.setdefault(tuple(scope), []).append(key)
            for owner, keys in gone.items():
                given = dict(zip(names[:3], owner, strict=True))
                await self._remove("operations", sql.REMOVE_RECEIPTS, **given, keys=keys)

    async def _remove_instances(self) -> None:
        after = ""
        while rows := await self._fetch(sql.INSTANCES, after=after, page=PAGE):
            after = rows[-1][0]
            if gone := [instance_id for instance_id, is_gone in rows if is_gone]:
                await self._remove("worker_instances", sql.REMOVE_INSTANCES, instance_ids=gone)

    async def _remove(self, table: str, statement: Any, **given: Any) -> None:
        async def work(tx: Transaction) -> int:
            return (await tx.execute(statement, given)).rowcount

        self.removed[table] += await self._pool.run_again(work, budget_s=self._budget_s)

    async def _fetch(self, statement: Any, **given: Any) -> list[tuple[Any, ...]]:
        return await self._pool.read(lambda tx: tx.fetch(statement, given), budget_s=self._budget_s)


def _column(rows: list[tuple[Any, ...]]) -> list[Any]:
    return [row[0] for row in rows]
