"""The state of a worker instance. It is read before a claim without a lock, and during the claim with a lock."""

from __future__ import annotations

import json
from collections.abc import Collection
from datetime import UTC
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit.protocol.worker.assignment import Cancellation
from orbit.protocol.worker.attempt import AttemptState
from orbit.server.records import instances as sql
from orbit.server.services.workers.instances import fenced, follow_pause

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.workers.session import Session


class WorkerState(NamedTuple):
    """The current state of an instance and its queue. A tuple, because each command of a worker makes new ones.

    - `held`: its unfinished attempts. `to_end`: the number of those that somebody asked to cancel.
    - `unstarted`: the attempts that have not started, at most `unstarted_max`, because others may be free for more.
    - `closed`: it gets no tasks: it drains, the queue is paused, or its session or credential is no longer valid.
    - `limited`: the queue has limits, which only a claim of its own can keep.
    """

    closed: bool
    capacity: int
    drain: bool
    held: frozenset[str]
    unstarted: frozenset[str]
    unstarted_max: int
    limited: bool
    to_end: int = 0

    @property
    def crowded(self) -> bool:
        """Whether the worker could get more tasks if it had started those that it has."""
        return self.capacity > len(self.held) and len(self.unstarted) >= self.unstarted_max

    def after(
        self, *, claimed: Collection[str] = (), started: Collection[str] = (), ended: Collection[str] = ()
    ) -> WorkerState:
        """Return the state after these changes, without reading the database. A change that it already contains
        does no harm."""
        gone = frozenset(ended)
        held, unstarted = self.held.union(claimed) - gone, self.unstarted.union(claimed) - gone
        return self._replace(held=held, unstarted=unstarted.difference(started))

    def room_for(self, lost: int) -> int:
        """Return how many of `lost` attempts, whose assignments did not arrive, can be sent to the worker again now."""
        return 0 if self.drain else max(0, min(lost, self.capacity - (len(self.held) - lost)))

    @property
    def room(self) -> int:
        """The number of tasks that the worker can get now."""
        if self.closed:
            return 0
        return max(0, min(self.capacity - len(self.held), self.unstarted_max - len(self.unstarted)))


async def look(platform: Platform, session: Session, *, after_claims: bool = False) -> WorkerState:
    """Read the state of the instance. Raises ApiError SESSION_FENCED. Safe to cancel.

    With `after_claims`, first wait for a claim whose COMMIT is not confirmed and may still be in progress. Such a claim
    has locked the instance's row. So after this lock, the next statement sees its attempts.
    """

    async def work(tx: Transaction) -> list[tuple[Any, ...]]:
        instance = {"instance_ids": [session.instance_id]}
        if after_claims:
            await tx.fetch(sql.LOCK, instance)
        return await tx.fetch(sql.LOOK, instance)

    run = platform.pool.run_again if after_claims else platform.pool.read
    found = state_of(platform, session, await run(work, budget_s=platform.limits.transaction_s))
    if found is None:
        raise fenced()
    return found


def state_of(platform: Platform, session: Session, rows: list[tuple[Any, ...]]) -> WorkerState | None:
    """Find a session in the rows of `LOOK` or a lock. None if its row was skipped, or a newer session has begun.

    If queue names were paused or resumed, the session gets another backlog. A claim must then search again.
    """
    for instance_id, revision, allowed, capacity, drain, attempts, limited, paused_names, *to_end in rows:
        if (instance_id, revision) == (session.instance_id, session.revision):
            follow_pause(platform, session, paused_names)
            held = json.loads(attempts or "{}")
            unstarted = frozenset(name for name, state in held.items() if state == AttemptState.LEASED)
            closed, most = bool(drain or not allowed), platform.limits.unstarted
            return WorkerState(closed, capacity, bool(drain), frozenset(held), unstarted, most, bool(limited), *to_end)
    return None


async def cancellations(
    platform: Platform, session: Session, unstarted: Collection[str]
) -> tuple[list[Cancellation], set[str]]:
    """Find the instance's attempts that somebody asked to cancel, including those that ended before their start.

    `unstarted` has the attempts that the worker got but has not started. The second part of the result has those of
    them that have ended, for any reason. Safe to cancel.
    """

    async def work(tx: Transaction) -> tuple[list[tuple[Any, ...]], list[tuple[Any, ...]]]:
        instance = {"instance_id": session.instance_id}
        if not unstarted:
            return await tx.fetch(sql.CANCELLATIONS, instance), []
        running, ended = await tx.together(
            (sql.CANCELLATIONS, instance), (sql.ENDED, instance | {"attempt_ids": list(unstarted)})
        )
        return running.rows, ended.rows

    running, ended = await platform.read(work)
    asked = [
        Cancellation(
            task_id=task_id, attempt_id=attempt_id, epoch=epoch, cancel_requested_at=asked_at.replace(tzinfo=UTC)
        )
        for task_id, attempt_id, epoch, asked_at in (*running, *ended)
        if asked_at is not None
    ]
    return asked, {attempt_id for _, attempt_id, _, _ in ended}
