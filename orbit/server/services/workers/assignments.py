"""Create attempts and their assignments for workers, and create the assignments again if they did not arrive."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import UTC
from enum import StrEnum
from typing import TYPE_CHECKING, Any

from msgspec import Raw

from orbit.protocol.json.values import new_id
from orbit.protocol.trace import TraceContext
from orbit.protocol.worker.assignment import AssignedTask, Assignment
from orbit.protocol.worker.attempt import Attempt, AttemptState, Lease
from orbit.server.decide import authority
from orbit.server.decide import task as decide
from orbit.server.records import claims as sql
from orbit.server.records.attempts import INSERT_ATTEMPTS
from orbit.server.records.keys import labels_of

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.records.ledger import Ledger, TaskRow
    from orbit.server.services.workers.key_search import BlockedTask
    from orbit.server.services.workers.session import Session


class NextClaim(StrEnum):
    """When to try the next claim."""

    AT_ONCE = "at once"
    SOON = "soon"  # other transactions have locked the same tasks
    LATER = "later"  # after a notification


@dataclass(frozen=True, slots=True)
class Claimed:
    """The result of a claim.

    - `started`: the leases of new attempts that the worker gets in the answer to its own submission.
    - `full`: the worker had no room for tasks.
    - `unconfirmed`: there may be new attempts that are not in `assignments`.
    - `held`: the worker had room and got nothing, and these tasks wait for the attempts with their keys.
    """

    assignments: Sequence[Assignment] = ()
    then: NextClaim = NextClaim.LATER
    full: bool = False
    unconfirmed: bool = False
    started: Sequence[Lease] = ()
    held: Sequence[BlockedTask] = ()


@dataclass(frozen=True, slots=True)
class Permit:
    """The new attempt's id, and the token of its key's permit."""

    attempt_id: str = field(default_factory=new_id)
    token: int | None = None


@dataclass(frozen=True, slots=True)
class Leased:
    """A new attempt. Its row is inserted before COMMIT, as it is then."""

    assignment: Assignment
    task_row: TaskRow = field(repr=False)
    attempt_row: dict[str, Any] = field(repr=False)


async def lease(ledger: Ledger, platform: Platform, session: Session, row: TaskRow, permit: Permit) -> Leased:
    """Create an attempt for a locked task, in the caller's transaction."""
    lease_until = authority.reserve(
        ledger.at(row),
        platform.limits.task_lease_s,
        deadline_at=row["deadline_at"],
        latest_start_at=row["latest_start_at"],
    )
    task = await ledger.write(row, decide.claim(permit.attempt_id))
    attempt = {
        "attempt_id": permit.attempt_id,
        "task_id": task["task_id"],
        "queue_id": session.queue_id,
        "instance_id": session.instance_id,
        "epoch": task["attempt_count"],
        "state": AttemptState.LEASED.value,
        "lease_secret_sha256": session.lease_secret(permit.attempt_id).digest(),
        "node": platform.node,
        "leased_at": task["updated_at"],
        "started_at": None,
        "timeout_at": None,
        "lease_until": lease_until,
        "concurrency_key": task["concurrency_key"],
        "concurrency_token": permit.token,
    }
    ledger.batch.add(INSERT_ATTEMPTS, attempt)
    held = {"attempt_id": permit.attempt_id, "lease_until": lease_until, "concurrency_token": permit.token}
    return Leased(assignment_of(session, task | held | {"now": task["updated_at"]}), task, attempt)


async def again(platform: Platform, session: Session, attempt_ids: Collection[str]) -> list[Assignment]:
    """Create the assignments for attempts that the instance does not know about yet, oldest first.

    This skips attempts that have started or ended, or whose lease is over. Raises the errors of `LanePool.read`. Safe
    to cancel.
    """

    if not attempt_ids:
        return []

    async def work(tx: Transaction) -> list[tuple[Any, ...]]:
        names = {"attempt_ids": list(attempt_ids), "instance_id": session.instance_id}
        return await tx.fetch(sql.UNSTARTED, names)

    found = await platform.read(work)
    rows = [dict(zip(sql.UNSTARTED_COLUMNS, row, strict=True)) for row in found]
    # Some stored attempts have random secrets, which cannot be created again. The leases of such attempts just end.
    return [
        assignment_of(session, row)
        for row in rows
        if session.lease_secret(row["attempt_id"]).matches(row["lease_secret_sha256"])
    ]


def assignment_of(session: Session, task: dict[str, Any]) -> Assignment:
    """Create the assignment for a task's newest attempt. `task` has the columns in `claims.UNSTARTED_COLUMNS`."""
    attempt = Attempt(
        task_id=task["task_id"],
        attempt_id=task["attempt_id"],
        epoch=task["attempt_count"],
        lease_secret=session.lease_secret(task["attempt_id"]),
    )
    return Assignment(
        task=AssignedTask(
            task_id=task["task_id"],
            queue_id=session.queue_id,
            handler=task["handler"],
            handler_version=task["handler_version"],
            payload_version=task["payload_version"],
            payload=Raw(task["payload"].encode()),
            attempt_number=task["attempt_count"],
            max_attempts=task["retry_max_attempts"],
            attempt_timeout_ms=task["attempt_timeout_ms"],
            deadline_at=task["deadline_at"].replace(tzinfo=UTC),
            priority=task["priority"],
            effect_uncertain=bool(task["effect_uncertain"]),
            concurrency_key=task["concurrency_key"],
            concurrency_token=task["concurrency_token"],
            retry_of=task["retry_of"],
            key=task["operation_key"],
            labels=labels_of(task),
            outbox_row=task["outbox_row"],
            trace=TraceContext.of_text(task["trace_context"]),
        ),
        attempt=attempt,
        lease=Lease(
            task_id=attempt.task_id,
            attempt_id=attempt.attempt_id,
            epoch=attempt.epoch,
            state=AttemptState.LEASED,
            active=True,
            server_time=task["now"].replace(tzinfo=UTC),
            lease_until=task["lease_until"].replace(tzinfo=UTC),
        ),
    )
