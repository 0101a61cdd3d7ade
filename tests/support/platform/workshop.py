"""One queue and its workers on separate nodes: real services with a real database, without sockets.

No sweeper runs here. The test calls `sweep` for one pass, and changes times in the database. A time that must
have come is set into the past, because OceanBase's clock steps back: a statement with a cached plan reads it late.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
from msgspec import Raw

from orbit.mysql.pool import LanePool
from orbit.protocol.http.tasks import RecoverySafety, RetryPolicy, SubmitTask
from orbit.protocol.json import strict
from orbit.protocol.json.values import new_id
from orbit.protocol.worker.attempt import Attempt, CommandResult, Finish, Lease, Outcome
from orbit.protocol.worker.frames import Capacity
from orbit.server.records.layout import table_name
from orbit.server.records.tables import metadata
from orbit.server.services.tasks import submit
from orbit.server.services.workers import assignments, attempts, claim, expiry, instances, worker_state
from tests.support.platform.deliveries import BUDGET_S, newcomer
from tests.support.platform.rows import sql
from tests.support.wire.worker_client import registration, report

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.worker.assignment import Assignment
    from orbit.protocol.worker.frames import Hello
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller
    from orbit.server.services.workers.assignments import Claimed
    from orbit.server.services.workers.session import Session
    from orbit.server.services.workers.worker_state import WorkerState


T = TypeVar("T")


class Meddling(LanePool):
    """A pool that calls a function of the test after each read."""

    def __init__(self, dsn: DSN, meddle: Callable[[], Awaitable[object]]) -> None:
        super().__init__(dsn, 2, name="meddling")
        self.meddle = meddle

    async def read(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        found = await super().read(work, budget_s=budget_s)
        await self.meddle()
        return found


@dataclass(frozen=True, slots=True)
class Workshop:
    """A new application with one queue, used through one node. `through` returns the same application at another
    node."""

    platform: Platform
    caller: Caller

    @classmethod
    async def open(cls, platform: Platform, dsn: DSN) -> Workshop:
        """Bootstrap names that no other test uses."""
        return cls(platform, await newcomer(platform, dsn, worker_access=True))

    def through(self, platform: Platform) -> Workshop:
        """The same application at another node."""
        return replace(self, platform=platform)

    @property
    def queue_id(self) -> str:
        """The queue."""
        return self.caller.queue_id

    async def submit(
        self,
        *,
        retry: dict[str, int] | None = None,
        payload: str = "{}",
        idempotent: bool = False,
        key: str | None = None,
        **given: Any,
    ) -> str:
        """Submit a task that a worker of this queue can handle. Return its id. Only a given `key` may be known."""
        values: dict[str, Any] = {
            "queue_id": self.queue_id,
            "handler": "text.normalize",
            "handler_version": "v1",
            "payload_version": "v1",
            "recovery_safety": RecoverySafety.IDEMPOTENT if idempotent else RecoverySafety.RECONCILE_ONLY,
            "retry": RetryPolicy(**(retry or {})),
        }
        request = SubmitTask(payload=Raw(payload.encode()), **(values | given))
        document = strict.parse(payload.encode(), max_bytes=2**20)
        checked = submit.check(request, document, self.platform.limits)
        row = await submit.submit(self.platform, self.caller, key or new_id(), checked)
        if isinstance(row, str):
            assert key is not None
            return row
        task_id: str = row["task_id"]
        return task_id

    async def hire(self, hello: Hello | None = None, *, capacity: int | None = 16, **given: Any) -> Hand:
        """Begin a session for a new worker, or with the given hello, and announce a capacity."""
        hello = hello or registration(self.queue_id, **given)
        session, _ = await instances.register(self.platform, self.caller, hello)
        hand = Hand(self.platform, session, hello)
        if capacity is not None:
            await hand.announce(capacity)
        return hand

    async def sweep(self) -> int:
        """End all attempts and tasks whose time is over."""
        return await expiry.end_leases(self.platform) + await expiry.end_overdue(self.platform)

    async def task(self, task_id: str) -> dict[str, Any]:
        """The task's row, by column name."""
        return (await self.table("tasks", task_id=task_id))[0]

    async def attempts(self, task_id: str) -> list[dict[str, Any]]:
        """The rows of the task's attempts, oldest first."""
        return sorted(await self.table("attempts", task_id=task_id), key=lambda row: row["epoch"])

    async def events(self, task_id: str) -> list[dict[str, Any]]:
        """The content of the task's events, oldest first."""
        rows = sorted(await self.table("events", task_id=task_id), key=lambda row: row["task_version"])
        return [msgspec.json.decode(row["event"]) for row in rows]

    async def table(self, table: str, **where: str) -> list[dict[str, Any]]:
        """Rows of a table, by column name."""
        names = metadata.tables[table_name(table)].c.keys()
        condition = " AND ".join(f"{name} = :{name}" for name in where) or "1 = 1"
        found = await self.sql(f"SELECT {', '.join(names)} FROM {table} WHERE {condition}", **where)
        return [dict(zip(names, row, strict=True)) for row in found]

    async def lapse(self, task_id: str) -> None:
        """Change the leases of the task's attempts so that they ended a second ago."""
        await self.sql(
            "UPDATE attempts SET lease_until = UTC_TIMESTAMP(6) - INTERVAL 1 SECOND"
            " WHERE task_id = :id AND state != 'ENDED'",
            id=task_id,
        )

    async def due(self, task_id: str) -> None:
        """Make the task available now."""
        await self.sql(
            "UPDATE tasks SET available_at = UTC_TIMESTAMP(6) - INTERVAL 1 SECOND WHERE task_id = :id", id=task_id
        )

    async def ask_to_cancel(self, task_id: str) -> None:
        """Store the request to cancel, without any of its effects."""
        await self.sql("UPDATE tasks SET cancel_requested_at = UTC_TIMESTAMP(6) WHERE task_id = :id", id=task_id)

    async def sql(self, statement: str, **parameters: Any) -> list[tuple[Any, ...]]:
        """Run one statement in its own transaction. Return its rows, if it has any."""

        async def work(tx: Transaction) -> list[tuple[Any, ...]]:
            return await tx.fetch(sql(statement), parameters)

        return await self.platform.pool.run(work, budget_s=BUDGET_S)


@dataclass(frozen=True, slots=True)
class Hand:
    """One worker's session at one node."""

    platform: Platform
    session: Session
    hello: Hello

    def through(self, platform: Platform) -> Hand:
        """The same session at another node. This only happens if a proxy changes the node during a connection."""
        return replace(self, platform=platform)

    async def announce(self, capacity: int, *, sequence: int = 1, drain: bool = False) -> None:
        """Set the capacity."""
        body = Capacity(sequence=sequence, capacity=capacity, drain=drain)
        await instances.announce(self.platform, self.session, body)

    async def ask(self) -> Claimed:
        """Read what the worker has, and claim tasks."""
        return await self.ask_in_group(await self.look())

    async def look(self) -> WorkerState:
        """What the worker has now."""
        return await worker_state.look(self.platform, self.session)

    async def ask_in_group(self, known: WorkerState) -> Claimed:
        """Claim tasks as a WebSocket session does, together with everything that is asked at the same time."""
        return await claim.claim(self.platform, self.session, lambda: known)

    async def again(self) -> list[Assignment]:
        """The assignments of all attempts that have not started, as for a worker that does not know them."""
        unstarted = (await worker_state.look(self.platform, self.session)).unstarted
        return await assignments.again(self.platform, self.session, unstarted)

    async def claim(self) -> list[Assignment]:
        """The assignments of one claim."""
        return list((await self.ask()).assignments)

    async def take(self) -> Attempt:
        """Claim exactly one task."""
        (assignment,) = await self.claim()
        return assignment.attempt

    async def run(self) -> Attempt:
        """Claim exactly one task and start it."""
        attempt = await self.take()
        await self.start(attempt)
        return attempt

    async def start(self, attempt: Attempt, message_id: str | None = None) -> CommandResult:
        """Ask for permission to start."""
        return await attempts.start(self.platform, self.session, message_id or new_id(), attempt)

    async def renew(self, attempt: Attempt, message_id: str | None = None) -> CommandResult:
        """Renew the lease."""
        return await attempts.renew(self.platform, self.session, message_id or new_id(), attempt)

    async def finish(
        self, attempt: Attempt, outcome: Outcome = Outcome.SUCCEEDED, message_id: str | None = None, **given: Any
    ) -> CommandResult:
        """Report."""
        return await self.tell(report(attempt, outcome, **given), message_id)

    async def tell(self, finish: Finish, message_id: str | None = None) -> CommandResult:
        """Send this report."""
        return await attempts.finish(self.platform, self.session, message_id or new_id(), finish)

    async def resume(self, attempt: Attempt) -> Lease:
        """Ask for the current lease."""
        return await attempts.resume(self.platform, self.session, attempt)
