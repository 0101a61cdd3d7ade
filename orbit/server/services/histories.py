"""Find the histories that retention can remove, without locks. `decide.retention` says what a history is."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.celery import ID_LABEL
from orbit.server.decide.retention import Member, histories, is_due, next_runs
from orbit.server.records import celery
from orbit.server.records.retention import MEMBERS

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.server.decide.retention import Rule

_TASKS_AT_ONCE: Final = 100
_IDS_AT_ONCE: Final = 25
"""Each id of Celery can have `celery.FOUND_MOST` tasks."""


async def due_histories(pool: LanePool, budget_s: float, rule: Rule, task_ids: Sequence[str]) -> list[list[Member]]:
    """Return the histories that end with these tasks and can go. Raises as `LanePool.read` does. Safe to cancel."""
    reader = _Reader(pool, budget_s, rule.queue_id)
    found = await reader.read(task_ids)
    # A task with a next run is found from that one. So a task that retries itself for ever is not read again and again.
    last = [task for task in found if task.task_id not in reader.next_run]
    members = {task.task_id: task for task in last}
    asked = set(members)
    while wanted := reader.relatives(last) - asked:
        asked |= wanted
        last = await reader.read(sorted(wanted))
        members |= {task.task_id: task for task in last}
    return [history for history in histories(members, reader.next_run) if is_due(history, reader.next_run, rule)]


async def read_members(tx: Transaction, task_ids: Sequence[str]) -> dict[str, Member]:
    """Return those of the tasks that exist, by their ids. Safe to cancel."""
    found = {}
    rows = await tx.fetch(MEMBERS, {"task_ids": task_ids})
    for *columns, labels, retry_of, retries, delivered_at, undelivered, discarded in rows:
        celery_id = msgspec.json.decode(labels or "{}").get(ID_LABEL)
        retry_ids = frozenset(msgspec.json.decode(retries or "[]"))
        delivery = delivered_at, bool(undelivered), bool(discarded)
        member = Member._make((*columns, celery_id, retry_of, retry_ids, *delivery))
        found[member.task_id] = member
    return found


class _Reader:
    """Reads tasks, and learns which runs follow each other under their ids of Celery."""

    def __init__(self, pool: LanePool, budget_s: float, queue_id: str) -> None:
        self._pool = pool
        self._budget_s = budget_s
        self._queue_id = queue_id
        self._known_ids: set[tuple[str, str]] = set()
        self._previous_run: dict[str, str] = {}
        self.next_run: dict[str, str] = {}

    async def read(self, task_ids: Sequence[str]) -> list[Member]:
        """Return those of the tasks that exist."""
        found: list[Member] = []
        for start in range(0, len(task_ids), _TASKS_AT_ONCE):
            work = partial(read_members, task_ids=task_ids[start : start + _TASKS_AT_ONCE])
            found += (await self._pool.read(work, budget_s=self._budget_s)).values()
        await self._read_runs((task.application_id, task.celery_id) for task in found if task.celery_id)
        return found

    def relatives(self, tasks: Sequence[Member]) -> set[str]:
        """Return the ids of the tasks that are known to be in the same histories as these."""
        found: set[str] = set()
        for links in (self._previous_run, self.next_run):
            passed: set[str] = set()
            for task in tasks:
                task_id = task.task_id
                while task_id in links and links[task_id] not in passed:
                    task_id = links[task_id]
                    passed.add(task_id)
            found |= passed
        return found.union(*(task.retries for task in tasks), (task.retry_of for task in tasks if task.retry_of))

    async def _read_runs(self, ids: Iterable[tuple[str, str]]) -> None:
        new = sorted(set(ids) - self._known_ids)
        self._known_ids.update(new)
        for start in range(0, len(new), _IDS_AT_ONCE):
            work = partial(celery.runs, queue_id=self._queue_id, ids=new[start : start + _IDS_AT_ONCE])
            for runs in await self._pool.read(work, budget_s=self._budget_s):
                links = next_runs(runs)
                self.next_run |= links
                self._previous_run |= {later: earlier for earlier, later in links.items()}
