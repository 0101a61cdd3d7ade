"""Remove finished tasks that a queue does not keep any longer.

A queue keeps everything until an administrator sets its `retention_days`. A task is removed when it has been in a final
state for so long and all its events were acknowledged. So a consumer that was down for a month still gets its events.
Tasks in NEEDS_REVIEW are never removed, because they wait for a person.

With a task go its attempts with their reports and receipts, its events and their deliveries. Afterwards, the receipts
of the operation keys are removed too, and workers that have ended. The audit stays. All this happens in small
transactions that skip locked rows, so several nodes can do it at the same time.

A consumer can also have tasks removed, page by page, by times that it chooses (`services.removal`). Then nothing of a
task is left: its receipts, its audit and the free permit of its concurrency key go in the same transaction.
"""

from __future__ import annotations

from collections import Counter
from contextlib import aclosing
from datetime import datetime
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.protocol.http.tasks import TaskState
from orbit.server.decide.task import COMPLETED
from orbit.server.records import retention as sql

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Sequence

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

TABLES: Final = (*sql.REMOVE, "operations", "worker_instances", "audit", "concurrency_permits")
"""The tables that lose rows."""
PAGE: Final = 500
BATCH: Final = 100
_LONG_AGO: Final = datetime(1000, 1, 1)  # noqa: DTZ001 - the first DATETIME, in UTC as all of them
_NEVER: Final = datetime(9999, 1, 1)  # noqa: DTZ001


class Rule(NamedTuple):
    """Which tasks of a queue go: those that ended before these times, in UTC, except those with `keep_keys`.

    A `requested` removal leaves nothing of a task. It also counts a task's age from the end of its deliveries, so that
    a result that was stored late can be replayed for as long as any other.
    """

    queue_id: str
    finished_before: datetime
    failed_before: datetime
    keep_keys: frozenset[str] = frozenset()
    requested: bool = False

    def before(self, state: str) -> datetime:
        """Return the time for tasks in this state."""
        return self.failed_before if state == TaskState.FAILED else self.finished_before


class Place(NamedTuple):
    """A position in the order in which a queue's tasks are looked at."""

    application_id: str = ""
    state: str = ""
    at: datetime = _LONG_AGO
    task_id: str = ""


class Retention:
    """Removes what is too old. `removed` counts the rows by table since the start."""

    def __init__(self, pool: LanePool, budget_s: float, removed: Counter[str] | None = None) -> None:
        self._pool = pool
        self._budget_s = budget_s
        self.removed: Counter[str] = Counter() if removed is None else removed

    async def run_once(self) -> None:
        """Remove everything that is too old now. Raises the errors of `LanePool.run`. Safe to cancel and to repeat."""
        queues = await self._fetch(sql.QUEUES)
        for queue_id, before in queues:
            rule = Rule(queue_id, before, before)
            async for task_ids, place in self._old(rule, Place()):
                await self._remove_tasks(rule, place.state, task_ids)
        if queues:
            await self._remove_receipts()
            await self._remove_instances()

    async def step(self, rule: Rule, after: Place) -> tuple[int, Place | None]:
        """Remove one page of tasks. Return their number, and where to go on. Raises and cancels as `run_once` does."""
        async with aclosing(self._old(rule, after)) as pages:
            async for task_ids, place in pages:
                return await self._remove_tasks(rule, place.state, task_ids), place
        await self._remove_instances(rule.queue_id)
        return 0, None

    async def count(self) -> dict[str, int]:
        """Return how many tasks `run_once` would remove now, by queue."""
        found: dict[str, int] = {}
        for queue_id, before in await self._fetch(sql.QUEUES):
            found[queue_id] = 0
            async for task_ids, _ in self._old(Rule(queue_id, before, before), Place()):
                found[queue_id] += len(await self._fetch(sql.REMOVABLE, task_ids=task_ids, over_before=_NEVER))
        return found

    async def _old(self, rule: Rule, after: Place) -> AsyncGenerator[tuple[list[str], Place]]:
        """Yield the ids of the tasks that ended long enough ago, page by page, each with the place of its last task."""
        applications = [after.application_id] if after.application_id else []
        last = after.application_id
        while found := await self._fetch(sql.NEXT_APPLICATION, queue_id=rule.queue_id, after=last):
            applications.append(last := found[0][0])
        for stream in product(applications, sorted(state.value for state in COMPLETED)):
            if stream < after[:2]:
                continue
            place = after if stream == after[:2] else Place(*stream)
            scope = {"queue_id": rule.queue_id, "before": rule.before(place.state), "page": PAGE}
            while rows := await self._fetch(sql.OLD, **scope, **place._asdict()):
                place = Place(*stream, *rows[-1])
                yield [task_id for _, task_id in rows], place

    async def _remove_tasks(self, rule: Rule, state: str, task_ids: Sequence[str]) -> int:
        count = 0
        for start in range(0, len(task_ids), BATCH):
            work = partial(_remove_batch, rule, state, task_ids[start : start + BATCH])
            rows = await self._pool.run_again(work, budget_s=self._budget_s)
            self.removed.update(rows)
            count += rows.get("tasks", 0)
        return count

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

    async def _remove_instances(self, only_queue_id: str | None = None) -> None:
        after = ""
        while rows := await self._fetch(sql.INSTANCES, after=after, page=PAGE):
            after = rows[-1][0]
            if gone := [one for one, queue_id, is_gone in rows if is_gone and only_queue_id in {None, queue_id}]:
                await self._remove("worker_instances", sql.REMOVE_INSTANCES, instance_ids=gone)

    async def _remove(self, table: str, statement: Any, **given: Any) -> None:
        async def work(tx: Transaction) -> int:
            return (await tx.execute(statement, given)).rowcount

        self.removed[table] += await self._pool.run_again(work, budget_s=self._budget_s)

    async def _fetch(self, statement: Any, **given: Any) -> list[tuple[Any, ...]]:
        return await self._pool.read(lambda tx: tx.fetch(statement, given), budget_s=self._budget_s)


async def _remove_batch(rule: Rule, state: str, task_ids: Sequence[str], tx: Transaction) -> dict[str, int]:
    """Remove those of the tasks that nothing holds. Return the numbers of removed rows by table."""
    queue = {"queue_id": rule.queue_id}
    over_before = rule.before(state) if rule.requested else _NEVER
    locked = await tx.fetch(sql.LOCK_REMOVABLE, {"task_ids": task_ids, "over_before": over_before})
    concurrency_keys = {task_id: one for task_id, key, one in locked if key not in rule.keep_keys}
    if not (found := list(concurrency_keys)):
        return {}
    await tx.execute(sql.NOTE_REMOVAL, {**queue, "task_ids": found})
    event_ids = _column(await tx.fetch(sql.EVENTS, {"task_ids": found}))
    rows = {"tasks": {"task_ids": found}, "events": {"event_ids": event_ids}}
    subscription_ids = _column(await tx.fetch(sql.SUBSCRIPTIONS, queue))
    wanted = {"subscription_ids": subscription_ids, "event_ids": event_ids}
    delivered = await tx.fetch(sql.DELIVERIES, wanted) if subscription_ids else []
    rows["deliveries"] = {"delivery_nos": _column(delivered)}
    if delivered:
        await tx.execute(sql.REMEMBER, rows["deliveries"])
        for subscription_id, first in await tx.fetch(sql.FIRST_REMEMBERED, queue):
            if first is not None:
                await tx.execute(sql.FORGET, {"subscription_id": subscription_id, "before": first})
    attempt_ids = _column(await tx.fetch(sql.ATTEMPTS, {"task_ids": found}))
    rows |= {table: {"attempt_ids": attempt_ids} for table in ("attempts", "evidence", "worker_receipts")}
    removed = {
        table: (await tx.execute(statement, rows[table])).rowcount
        for table, statement in sql.REMOVE.items()
        if all(rows[table].values())
    }
    if rule.requested:
        audited = [*found, *(delivery_id for _, delivery_id in delivered)]
        removed["operations"] = (await tx.execute(sql.REMOVE_OPERATIONS, {"ids": found})).rowcount
        removed["audit"] = (await tx.execute(sql.REMOVE_AUDIT, {"ids": audited})).rowcount
        removed["concurrency_permits"] = await _remove_permits(tx, rule.queue_id, concurrency_keys.values())
    return removed


async def _remove_permits(tx: Transaction, queue_id: str, keys: Iterable[str | None]) -> int:
    """Remove the free permits of these keys. A permit that is in use goes with the task that has it."""
    queue, wanted = {"queue_id": queue_id}, sorted({key for key in keys if key})
    tokens = dict(await tx.fetch(sql.LOCK_FREE_PERMITS, {**queue, "keys": wanted})) if wanted else {}
    if tokens:
        await tx.execute(sql.RAISE_FLOOR, {**queue, "token": max(tokens.values())})
        await tx.execute(sql.REMOVE_PERMITS, {**queue, "keys": list(tokens)})
    return len(tokens)


def _column(rows: list[tuple[Any, ...]]) -> list[Any]:
    return [row[0] for row in rows]
