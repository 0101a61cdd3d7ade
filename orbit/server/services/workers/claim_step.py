"""The step of a transaction that assigns tasks: lock the instances, choose and lock tasks, and create attempts.

It is the same for a claim alone and for claims in a group. Two locks prevent that several claims together exceed a
limit: that of the instance's row for its capacity, and that of the queue's claim permit for the queue's limits. Only
a claim that is alone waits for locks, so limits and concurrency keys need a transaction of their own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import Stage
from orbit.protocol.json.values import new_id
from orbit.server.decide import dispatch
from orbit.server.records import attempts as attempt_sql
from orbit.server.records import claims as sql
from orbit.server.records import instances as instance_sql
from orbit.server.services.workers import candidates, next_tasks
from orbit.server.services.workers.assignments import Claimed, Next, Permit, lease
from orbit.server.services.workers.search import Search
from orbit.server.services.workers.situation import situation_of

if TYPE_CHECKING:
    from orbit.mysql.transaction import Answer, Asked, Transaction
    from orbit.protocol.worker.assignment import Assignment
    from orbit.protocol.worker.next_task import NextTask
    from orbit.server.decide.backlog import Backlog, Kind, Shortlist
    from orbit.server.platform import Platform
    from orbit.server.records.ledger import Ledger, TaskRow
    from orbit.server.services.workers.candidates import Candidates
    from orbit.server.services.workers.instances import Session
    from orbit.server.services.workers.situation import Situation

CHECKED: Final = 32
"""If a candidate is gone, a claim checks so many of the following ones with one read."""


@dataclass(slots=True)
class Claim:
    """A session whose instance is locked, and its candidates. `rows` has those that were locked for it.

    `reports` has the message ids of those that may each start a task, and `started` gets these tasks. With
    `only_reports`, no further one is assigned.
    """

    session: Session
    situation: Situation
    found: Candidates
    rows: list[TaskRow] = field(default_factory=list)
    reports: Sequence[str] = ()
    only_reports: bool = False
    started: dict[str, NextTask] = field(default_factory=dict)

    @property
    def room(self) -> int:
        """How many tasks it can take."""
        return min(self.situation.room, len(self.reports)) if self.only_reports else self.situation.room


class Inquiry:
    """Lock instances without waiting, and search `count` tasks for each kind of worker.

    The caller sends `questions` along with its own statements, and passes their answers to `eligible`.
    """

    def __init__(self, platform: Platform, sessions: Sequence[Session], count: int) -> None:
        self._platform = platform
        self._count = count
        self._alike: dict[Backlog, list[Session]] = {}
        for one in sessions:
            self._alike.setdefault(one.backlog, []).append(one)
        self._searches = {backlog: Search(platform.limits, alike[0], count) for backlog, alike in self._alike.items()}
        self.questions: list[Asked] = []
        if sessions:
            self.questions.append(
                (instance_sql.LOCK_FREE, {"instance_ids": sorted(one.instance_id for one in sessions)})
            )
        for search in self._searches.values():
            self.questions += search.questions

    async def eligible(
        self,
        tx: Transaction,
        answers: Sequence[Answer],
        *,
        started: Collection[str] = (),
        ended: Collection[str] = (),
    ) -> list[Claim]:
        """Return the claims that can share a transaction: they need no further locks, and no other search.

        The transaction has `started` and `ended` these attempts.
        """
        claims, at = [], 1
        for backlog, search in self._searches.items():
            own, at = answers[at : at + len(search.questions)], at + len(search.questions)
            sessions = [
                (one, situation.after(started=started, ended=ended))
                for one in self._alike[backlog]
                if (situation := situation_of(self._platform, one, answers[0].rows)) is not None
                and not situation.limited
                and one.backlog.paused == search.paused
            ]
            batch = min(self._platform.limits.claim_batch, self._count)
            wanted = sum(min(situation.room, batch) for _, situation in sessions)
            if sessions and (found := await candidates.without_keys(tx, search, own, wanted)) is not None:
                claims += [Claim(one, situation, found) for one, situation in sessions]
        return claims


async def assign(platform: Platform, tx: Transaction, ledger: Ledger, claims: Sequence[Claim]) -> list[Claimed]:
    """Assign tasks for each claim, at most `Situation.room` and `Limits.claim_batch`."""
    batches = [min(one.room, platform.limits.claim_batch) for one in claims]
    rooms = [await _within_limits(tx, ledger, batch) for batch in batches]
    await _lock(tx, ledger.queue_id, claims, rooms)
    results = []
    for one, batch, room in zip(claims, batches, rooms, strict=True):
        permitted = await _permitted(tx, ledger.queue_id, one.rows)
        given = await _lease_and_start(platform, ledger, one, permitted)
        then = Next.LATER
        more = len(one.found.task_ids) > batch or not one.found.whole
        if (room and one.found.remembered) or (given and more):
            then = Next.AT_ONCE
        elif room and one.found.task_ids and not permitted:
            then = Next.SOON
        results.append(Claimed(given or (), then, full=batch == 0))
    return results


async def _lease_and_start(
    platform: Platform, ledger: Ledger, claim: Claim, permitted: Sequence[tuple[TaskRow, Permit]]
) -> list[Assignment]:
    """Start the first tasks for the claim's reports, and return the assignments of the others."""
    assigned = []
    reports, backlog = iter(claim.reports), claim.session.backlog
    for row, permit in permitted:
        leased = await lease(ledger, platform, claim.session, row, permit)
        backlog.turns.served(backlog.groups[capability_for(row)])
        report_id = next(reports, None)
        if report_id and (started := await next_tasks.start(ledger, platform.limits, claim.session, leased, report_id)):
            claim.started[report_id] = started
        else:
            assigned.append(leased.assignment)
    return assigned


def capability_for(task: TaskRow) -> Kind:
    """Return the capability that a task needs."""
    return task["handler"], task["handler_version"], task["payload_version"]


def announce(platform: Platform, tx: Transaction, queue_id: str, rows: Sequence[TaskRow]) -> None:
    """Tell this node's shortlists about new tasks, which may overtake, when other transactions can see them."""
    lines = {(capability_for(row), row["priority"]) for row in rows if row["available_at"] <= row["created_at"]}

    def tell(_: Stage) -> None:
        now = asyncio.get_running_loop().time()
        for backlog in platform.backlogs.get(queue_id, {}).values():
            for kind, priority in lines:
                if kind in backlog.capabilities:
                    backlog.shortlist.accepted(backlog.groups[kind], priority, now)

    if lines:
        tx.when_over(tell)


async def _within_limits(tx: Transaction, ledger: Ledger, room: int) -> int:
    """Lock the queue's limits, and return how many of `room` tasks they allow."""
    start_limit, window_ms = ledger.start_limit
    if room == 0 or (ledger.concurrency_limit is None and start_limit is None):
        return room
    queue = {"queue_id": ledger.queue_id}
    since = ledger.now if window_ms is None else dispatch.window_start(ledger.now, window_ms)
    _, counted = await tx.together((sql.ENTER_GATE, queue), (sql.OPEN_IN_QUEUE, queue | {"since": since}))
    ((opened, unstarted, starts),) = counted.rows
    return dispatch.room_of(
        room,
        concurrency_limit=ledger.concurrency_limit,
        opened=opened,
        start_limit=start_limit,
        starts=int(starts),
        unstarted=int(unstarted),
    )


async def _lock(tx: Transaction, queue_id: str, claims: Sequence[Claim], rooms: Sequence[int]) -> None:
    """Lock tasks for all claims with one statement. Lock more only if some are gone, because others skip them."""
    shortlists = {one.session.backlog.shortlist for one in claims}
    tx.when_over(partial(_clear_unless_committed, shortlists))
    tried: set[str] = set()
    checked: set[str] = set()
    while True:
        owners: dict[str, Claim] = {}
        for one, room in zip(claims, rooms, strict=True):
            untried = [task_id for task_id in one.found.task_ids if task_id not in tried]
            owners |= dict.fromkeys(untried[: room - len(one.rows)], one)
            tried.update(owners)
        # This does not wait for the COMMIT, so that the node's other transactions try other tasks.
        for shortlist in shortlists:
            shortlist.remove(tried)
        if not owners:
            return
        locked = await tx.fetch(sql.LOCK_TASKS, {"task_ids": sorted(owners), "queue_id": queue_id})
        rows = {row[0]: dict(zip(sql.COLUMNS, row, strict=True)) for row in locked}
        for task_id, one in owners.items():
            if task_id in rows:
                one.rows.append(rows[task_id])
        # Other nodes have the same candidates, and may have taken many. To try each would need a statement for each.
        following: set[str] = set()
        for task_id in owners.keys() - rows.keys() - checked:
            following.update([other for other in owners[task_id].found.task_ids if other not in tried][:CHECKED])
        if following:
            waiting = await tx.fetch(sql.STILL_WAITING, {"task_ids": sorted(following)})
            tried |= following - {task_id for (task_id,) in waiting}
            checked |= following


def _clear_unless_committed(shortlists: Collection[Shortlist], stage: Stage) -> None:
    """After a rollback, the tasks that were removed from the lists come first again."""
    if stage is not Stage.COMMITTED:
        for shortlist in shortlists:
            shortlist.clear()


async def _permitted(tx: Transaction, queue_id: str, rows: Sequence[TaskRow]) -> list[tuple[TaskRow, Permit]]:
    """Take the permits for tasks with a key, in the order of the keys. Skip a task if its permit is taken."""
    permits: dict[str, Permit] = {}
    for row in sorted(rows, key=lambda one: one["concurrency_key"] or ""):
        attempt_id = new_id()
        if row["concurrency_key"] is None:
            permits[row["task_id"]] = Permit(attempt_id)
            continue
        key = {"queue_id": queue_id, "concurrency_key": row["concurrency_key"]}
        await tx.execute(attempt_sql.TAKE_PERMIT, key | {"attempt_id": attempt_id})
        ((holder, fencing_token, floor),) = await tx.fetch(attempt_sql.PERMIT, key)
        if holder == attempt_id:
            # The permit is new. Retention may have removed an earlier one of this key, and tokens must grow.
            if fencing_token == 1 and floor:
                fencing_token = floor + 1
                names = {"the_queue_id": queue_id, "the_key": row["concurrency_key"]}
                await tx.execute(attempt_sql.SET_TOKEN, names | {"token": fencing_token})
            permits[row["task_id"]] = Permit(attempt_id, fencing_token)
    return [(row, permits[row["task_id"]]) for row in rows if row["task_id"] in permits]
