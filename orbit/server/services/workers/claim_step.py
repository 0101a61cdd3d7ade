"""The step of a transaction that assigns tasks: lock the instances, choose and lock tasks, and create attempts.

It is the same for a claim alone and for claims in a batch. Two locks prevent that several claims together exceed a
limit: that of the instance's row for its capacity, and that of the queue's claim permit for the queue's limits. Only
a claim that is alone waits for locks, so limits need a transaction of their own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from orbit.mysql.errors import Stage
from orbit.server.decide import dispatch
from orbit.server.records import claims as sql
from orbit.server.records import instances as instance_sql
from orbit.server.services.workers import next_tasks, permits
from orbit.server.services.workers.assignments import Claimed, NextClaim, Permit, lease
from orbit.server.services.workers.search import Candidates, Search
from orbit.server.services.workers.worker_state import state_of

if TYPE_CHECKING:
    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.protocol.worker.assignment import Assignment
    from orbit.protocol.worker.next_task import NextTask
    from orbit.server.decide.backlog import Backlog, Kind, Shortlist
    from orbit.server.platform import Platform
    from orbit.server.records.ledger import Ledger, TaskRow
    from orbit.server.services.workers.session import Session
    from orbit.server.services.workers.worker_state import WorkerState


@dataclass(slots=True)
class Claim:
    """A session whose instance is locked, and its candidates. `rows` has those that were locked for it.

    `reports` has the message ids of those that may each start a task, and `started` gets these tasks. With
    `only_reports`, no further one is assigned.
    """

    session: Session
    state: WorkerState
    found: Candidates
    rows: list[TaskRow] = field(default_factory=list)
    reports: Sequence[str] = ()
    only_reports: bool = False
    started: dict[str, NextTask] = field(default_factory=dict)

    @property
    def room(self) -> int:
        """How many tasks it can take."""
        return min(self.state.room, len(self.reports)) if self.only_reports else self.state.room


class ClaimQuery:
    """Lock instances without waiting, and search `count` tasks for each kind of worker.

    The caller sends `questions` along with its own statements, and passes their answers to `eligible`.
    """

    def __init__(self, platform: Platform, sessions: Sequence[Session], count: int) -> None:
        self._platform = platform
        self._count = count
        self._alike: dict[Backlog, list[Session]] = {}
        for session in sessions:
            self._alike.setdefault(session.backlog, []).append(session)
        self._searches = {backlog: Search(platform.limits, alike[0], count) for backlog, alike in self._alike.items()}
        self.questions: list[BoundStatement] = []
        if sessions:
            self.questions.append(
                (instance_sql.LOCK_FREE, {"instance_ids": sorted(session.instance_id for session in sessions)})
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
                (session, state.after(started=started, ended=ended))
                for session in self._alike[backlog]
                if (state := state_of(self._platform, session, answers[0].rows)) is not None
                and not state.limited
                and session.backlog.paused == search.paused
            ]
            batch = min(self._platform.limits.claim_batch, self._count)
            wanted = sum(min(state.room, batch) for _, state in sessions)
            if sessions:
                found = await search.finish(tx, own, wanted)
                claims += [Claim(session, state, found) for session, state in sessions]
        return claims


async def assign(platform: Platform, tx: Transaction, ledger: Ledger, claims: Sequence[Claim]) -> list[Claimed]:
    """Assign tasks for each claim, at most `WorkerState.room` and `Limits.claim_batch`."""
    batches = [min(claim.room, platform.limits.claim_batch) for claim in claims]
    rooms = [await _within_limits(tx, ledger, batch) for batch in batches]
    await _lock(tx, ledger.queue_id, claims, rooms)
    granted = await permits.take(tx, platform.limits, ledger.queue_id, [row for claim in claims for row in claim.rows])
    results = []
    for claim, batch, room in zip(claims, batches, rooms, strict=True):
        permitted = [(row, granted[row["task_id"]]) for row in claim.rows if row["task_id"] in granted]
        given = await _lease_and_start(platform, ledger, claim, permitted)
        then = NextClaim.LATER
        more = len(claim.found.task_ids) > batch or not claim.found.whole
        if (room and claim.found.remembered) or (given and more):
            then = NextClaim.AT_ONCE
        elif room and not permitted and (claim.found.task_ids or not claim.found.whole):
            then = NextClaim.SOON
        held = claim.found.held if room and not permitted else ()
        results.append(Claimed(given or (), then, full=batch == 0, held=held))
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


def announce_release(platform: Platform, queue_id: str, key: str | None) -> None:
    """Tell this node's shortlists that an attempt ends, so that the next task with its key keeps its place."""
    if key is not None:
        for backlog in platform.backlogs.get(queue_id, {}).values():
            backlog.shortlist.released(key)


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
    """Lock tasks with one statement for each kind of worker, whose claims have the same candidates."""
    alike: dict[int, list[tuple[Claim, int]]] = {}
    for claim, room in zip(claims, rooms, strict=True):
        if room:
            alike.setdefault(id(claim.found), []).append((claim, room))
    for sharing in alike.values():
        first, _ = sharing[0]
        # SKIP LOCKED does not skip the transaction's own locks.
        own = {row["task_id"] for claim in claims for row in claim.rows}
        task_ids = [task_id for task_id in first.found.task_ids if task_id not in own]
        count = sum(room for _, room in sharing)
        rows = iter(await _lock_first(tx, queue_id, first.session.backlog.shortlist, task_ids, count))
        for claim, room in sharing:
            claim.rows += islice(rows, room)


async def _lock_first(
    tx: Transaction, queue_id: str, shortlist: Shortlist, task_ids: Sequence[str], count: int
) -> list[TaskRow]:
    """Lock the first `count` of these tasks that are free. Remove them, and those before them, from the shortlist."""
    if not task_ids:
        return []
    tx.when_over(partial(_clear_unless_committed, shortlist))
    rows = await sql.lock_first(tx, queue_id, task_ids, count)
    tried = task_ids.index(rows[-1]["task_id"]) + 1 if len(rows) == count else len(task_ids)
    shortlist.remove(task_ids[:tried])
    return rows


def _clear_unless_committed(shortlist: Shortlist, stage: Stage) -> None:
    """After a rollback, the tasks that were removed from the list come first again."""
    if stage is not Stage.COMMITTED:
        shortlist.clear()
