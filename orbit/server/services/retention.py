"""Remove finished tasks that a queue does not keep any longer.

A queue keeps everything until an administrator sets its `retention_days`. A task is removed when it has been in a final
state for so long and all its events were acknowledged. So a consumer that was down for a month still gets its events.
Only the deliveries of a closed subscription do not count.
A task and its retries go as a whole, and a review stays until a person has decided; see `decide.retention`.

With a task go its attempts with their reports and receipts, its events and their deliveries, and the free permit of its
concurrency key. Of its operation key, only a digest stays (`services.kept_keys`). Afterwards, workers that have ended
are removed too. The audit stays, but without an operator's evidence. All this happens in small transactions that skip
locked rows, so several nodes can do it at the same time.

A consumer can also have tasks removed, page by page, by times that it chooses (`services.removal`). Then a task's
audit goes in the same transaction.
"""

from __future__ import annotations

import time
from collections import Counter
from contextlib import aclosing
from datetime import datetime
from itertools import product
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.protocol.http.tasks import TaskState
from orbit.server.decide.retention import Rule, done_keys
from orbit.server.decide.task import COMPLETED
from orbit.server.records import operations, reservations
from orbit.server.records import retention as sql
from orbit.server.services import kept_keys, removed_occurrences
from orbit.server.services.histories import due_histories, read_members

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Sequence

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.server.decide.retention import Member

TABLES: Final = (*sql.REMOVE, "operations", "worker_instances", "audit", "concurrency_permits")
"""The tables that lose rows."""
PAGE: Final = 500
BATCH: Final = 100
BATCH_BYTES: Final = 1024 * 1024
"""A transaction removes at most BATCH tasks and BATCH_BYTES. A larger task gets a transaction of its own."""
STEP_S: Final = 2.0
"""After this time, a step returns as soon as it has made any progress, because a request waits for it."""
_STATES: Final = sorted(state.value for state in (*COMPLETED, TaskState.NEEDS_REVIEW))
_LONG_AGO: Final = datetime(1000, 1, 1)  # noqa: DTZ001 - the first DATETIME, in UTC as all of them


class Position(NamedTuple):
    """A position in the order in which a queue's tasks are looked at."""

    application_id: str = ""
    state: str = ""
    at: datetime = _LONG_AGO
    task_id: str = "0" * 32


class _Page(NamedTuple):
    """Tasks that are old enough to be the last of an expired history, and the position after which they were found."""

    start: Position
    tasks: list[Position]
    end: Position


class _PlannedRemoval(NamedTuple):
    """A task as it was when its history was found to be due. `history` is the id of the first task of that.

    `is_done` says that the work of its key was done, by it or by a retry, which may only go in a later transaction.
    """

    history: str
    task: Member
    is_done: bool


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
            place: Position | None = Position()
            while place is not None:
                _, place = await self._step(Rule(queue_id, before, before), place)
        if queues:
            await self._remove_receipts()
            await self._remove_instances()

    async def step(self, rule: Rule, after: Position) -> tuple[int, Position | None]:
        """Remove some tasks. Return their number, and where to go on. Raises and cancels as `run_once` does."""
        count, place = await self._step(rule, after)
        if place is None:
            await self._remove_instances(rule.queue_id)
        return count, place

    async def count(self) -> dict[str, int]:
        """Return how many tasks `run_once` would remove now, by queue."""
        found: dict[str, int] = {}
        for queue_id, before in await self._fetch(sql.QUEUES):
            rule = Rule(queue_id, before, before)
            found[queue_id] = 0
            async for page in self._old(rule, Position()):
                task_ids = [task.task_id for task in page.tasks]
                histories = await due_histories(self._pool, self._budget_s, rule, task_ids)
                # A history can be found from several pages, but only one has its last task.
                found[queue_id] += sum(len(history) for history in histories if history[-1].task_id in task_ids)
        return found

    async def holders(self) -> list[str]:
        """Return the ids of the paused subscriptions that keep tasks from `run_once`."""
        queues = await self._fetch(sql.QUEUES)
        return [found for queue_id, before in queues for found in await self.held_by(queue_id, before)]

    async def held_by(self, queue_id: str, before: datetime) -> list[str]:
        """Return the ids of a queue's paused subscriptions that have an unfinished delivery from before a time.

        No alert reports these, unlike the backlog of a subscription that is not paused.
        """
        found = []
        for subscription_id, enabled in await self._fetch(sql.OPEN_SUBSCRIPTIONS, queue_id=queue_id):
            if not enabled:
                ((since,),) = await self._fetch(sql.OPEN_SINCE, subscription_id=subscription_id)
                if since is not None and since < before:
                    found.append(subscription_id)
        return found

    async def _step(self, rule: Rule, after: Position) -> tuple[int, Position | None]:
        async with aclosing(self._old(rule, after)) as pages:
            async for page in pages:
                return await self._remove_page(rule, page)
        return 0, None

    async def _old(self, rule: Rule, after: Position) -> AsyncGenerator[_Page]:
        """Yield the tasks that ended long enough ago, page by page."""
        applications = [after.application_id] if after.application_id else []
        last = after.application_id
        while found := await self._fetch(sql.NEXT_APPLICATION, queue_id=rule.queue_id, after=last):
            applications.append(last := found[0][0])
        for stream in product(applications, _STATES):
            if stream < after[:2]:
                continue
            place = after if stream == after[:2] else Position(*stream)
            scope = {"queue_id": rule.queue_id, "before": rule.before(place.state), "page": PAGE}
            while rows := await self._fetch(sql.OLD, **scope, **place._asdict()):
                start, place = place, Position(*stream, *rows[-1][:2])
                old = [
                    Position(*stream, at, task_id) for at, task_id, code in rows if at < rule.before(place.state, code)
                ]
                yield _Page(start, old, place)

    async def _remove_page(self, rule: Rule, page: _Page) -> tuple[int, Position]:
        """Remove the histories of a page, or as many as time allows. Return the number of tasks, and where to go on."""
        deadline = time.monotonic() + STEP_S
        count, reached = 0, page.start
        for start in range(0, len(page.tasks), BATCH):
            places = page.tasks[start : start + BATCH]
            histories = await due_histories(self._pool, self._budget_s, rule, [place.task_id for place in places])
            held: set[str] = set()
            async with aclosing(self._batches(histories)) as batches:
                async for batch in batches:
                    count += await self._remove_batch(rule, batch, held)
                    if count and time.monotonic() > deadline:
                        return count, reached
            reached = places[-1]
            if time.monotonic() > deadline:
                return count, reached
        return count, page.end

    async def _batches(self, histories: Sequence[Sequence[Member]]) -> AsyncGenerator[list[_PlannedRemoval]]:
        """Yield the tasks in their order, in lists for one transaction each."""
        planned: list[_PlannedRemoval] = []
        for history in histories:
            done = done_keys(history)
            planned += (_PlannedRemoval(history[0].task_id, task, task.key in done) for task in history)
        for start in range(0, len(planned), BATCH):
            some = planned[start : start + BATCH]
            sizes = dict(await self._fetch(sql.SIZES, task_ids=[entry.task.task_id for entry in some]))
            batch: list[_PlannedRemoval] = []
            batch_bytes = 0
            for entry in some:
                size = sizes.get(entry.task.task_id, 0)
                if batch and batch_bytes + size > BATCH_BYTES:
                    yield batch
                    batch, batch_bytes = [], 0
                batch.append(entry)
                batch_bytes += size
            yield batch

    async def _remove_batch(self, rule: Rule, batch: Sequence[_PlannedRemoval], held: set[str]) -> int:
        """Remove these tasks, and return their number. The histories in `held` stay, and more are added to it.

        A history is held if a task of it is locked or has changed, as by a retry. No later task may go before that one.
        """
        if not (batch := [entry for entry in batch if entry.history not in held]):
            return 0

        async def work(tx: Transaction) -> tuple[set[str], dict[str, int]]:
            locked = _column(await tx.fetch(sql.LOCK, {"task_ids": [entry.task.task_id for entry in batch]}))
            current = await read_members(tx, locked) if locked else {}
            changed = {entry.history for entry in batch if current.get(entry.task.task_id) != entry.task}
            tasks = [entry.task for entry in batch if entry.history not in changed]
            await kept_keys.keep(tx, rule.queue_id, tasks, {entry.task.task_id for entry in batch if entry.is_done})
            return changed, await _remove_tasks(tx, rule, tasks) if tasks else {}

        changed, rows = await self._pool.run_again(work, budget_s=self._budget_s)
        held.update(changed)
        self.removed.update(rows)
        return rows.get("tasks", 0)

    async def _remove_receipts(self) -> None:
        """Remove the receipts that releases up to 0.13.0 have left behind when they removed a task."""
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
                await self._remove("operations", operations.REMOVE, **given, keys=keys)

    async def _remove_instances(self, only_queue_id: str | None = None) -> None:
        after = ""
        while rows := await self._fetch(sql.INSTANCES, after=after, page=PAGE):
            after = rows[-1][0]
            if gone := [
                instance_id for instance_id, queue_id, is_gone in rows if is_gone and only_queue_id in {None, queue_id}
            ]:
                await self._remove("worker_instances", sql.REMOVE_INSTANCES, instance_ids=gone)

    async def _remove(self, table: str, statement: Any, **given: Any) -> None:
        async def work(tx: Transaction) -> int:
            return (await tx.execute(statement, given)).rowcount

        self.removed[table] += await self._pool.run_again(work, budget_s=self._budget_s)

    async def _fetch(self, statement: Any, **given: Any) -> list[tuple[Any, ...]]:
        return await self._pool.read(lambda tx: tx.fetch(statement, given), budget_s=self._budget_s)


async def _remove_tasks(tx: Transaction, rule: Rule, tasks: Sequence[Member]) -> dict[str, int]:
    """Remove these locked tasks. Return the numbers of removed rows by table."""
    queue = {"queue_id": rule.queue_id}
    found = [task.task_id for task in tasks]
    await tx.execute(sql.NOTE_REMOVAL, {**queue, "task_ids": found})
    await removed_occurrences.note(tx, rule.queue_id, tasks)
    event_ids = _column(await tx.fetch(sql.EVENTS, {"task_ids": found}))
    rows = {"tasks": {"task_ids": found}, "events": {"event_ids": event_ids}}
    subscription_ids = _column(await tx.fetch(sql.SUBSCRIPTIONS, queue))
    wanted = {"subscription_ids": subscription_ids, "event_ids": event_ids}
    delivered = await tx.fetch(sql.DELIVERIES, wanted) if subscription_ids else []
    rows["deliveries"] = {"delivery_nos": _column(delivered)}
    if delivered:
        await tx.execute(sql.REMEMBER, rows["deliveries"])
        for subscription_id, first in await tx.fetch(sql.FIRST_REMEMBERED, {"subscription_ids": subscription_ids}):
            if first is not None:
                await tx.execute(sql.FORGET, {"subscription_id": subscription_id, "before": first})
    attempt_ids = _column(await tx.fetch(sql.ATTEMPTS, {"task_ids": found}))
    rows |= {table: {"attempt_ids": attempt_ids} for table in ("attempts", "evidence", "worker_receipts")}
    removed = {
        table: (await tx.execute(statement, rows[table])).rowcount
        for table, statement in sql.REMOVE.items()
        if all(rows[table].values())
    }
    removed["operations"] = (await tx.execute(sql.REMOVE_OPERATIONS, {"ids": found})).rowcount
    if rule.requested:
        audited = [*found, *(delivery_id for _, delivery_id in delivered)]
        removed["audit"] = (await tx.execute(sql.REMOVE_AUDIT, {"ids": audited})).rowcount
    else:
        await tx.execute(sql.CLEAR_EVIDENCE, {"task_ids": found})
    removed["concurrency_permits"] = await _remove_permits(tx, rule.queue_id, (task.concurrency_key for task in tasks))
    return removed


async def _remove_permits(tx: Transaction, queue_id: str, keys: Iterable[str | None]) -> int:
    """Remove the free permits of these keys, and their reservations.

    A permit that is in use goes with the task that has it.
    """
    queue, wanted = {"queue_id": queue_id}, sorted({key for key in keys if key})
    tokens = dict(await tx.fetch(sql.LOCK_FREE_PERMITS, {**queue, "keys": wanted})) if wanted else {}
    if tokens:
        await tx.execute(sql.RAISE_FLOOR, {**queue, "token": max(tokens.values())})
        await tx.execute(sql.REMOVE_PERMITS, {**queue, "keys": [*tokens, *map(reservations.row_key, tokens)]})
    return len(tokens)


def _column(rows: list[tuple[Any, ...]]) -> list[Any]:
    return [row[0] for row in rows]
