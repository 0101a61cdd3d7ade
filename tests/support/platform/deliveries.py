"""The deliveries of one application on separate nodes: real services with a real database, without HTTP.

Tests that move leases into the past, or count what a sweeper did, need a database without other sweepers.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import Raw

from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.mysql.times import DEFAULT_TIMES, LaneTimes
from orbit.protocol.events.frames import Ack, Delivery, Proof, Release, Released
from orbit.protocol.events.leases import SetAck
from orbit.protocol.events.verdicts import Verdict
from orbit.protocol.http.tasks import CreateSubscription, EventType, SubmitTask
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.server.platform import Platform
from orbit.server.run.bootstrap import bootstrap
from orbit.server.services import access
from orbit.server.services.events import deliveries, subscriptions
from orbit.server.services.events.deliveries import SentDelivery
from orbit.server.services.tasks import submit
from orbit.server.wake import Wake
from tests.support.database import admin
from tests.support.platform.layout import in_layout

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.delays import Delay
    from orbit.server.services.caller import Caller

BUDGET_S = 10.0


class Row(NamedTuple):
    """The columns of `deliveries` that tests check."""

    delivery_id: str
    state: str
    attempts: int
    attempt_budget: int
    epoch: int
    in_window: int


def open_node(dsn: DSN, *, lanes: int = 4, limits: Limits | None = None, times: LaneTimes = DEFAULT_TIMES) -> Platform:
    """The parts of one node, without its listener and its sweeper. Close its pool at the end."""
    return Platform(LanePool(dsn, lanes, times, name="test-node"), Wake(), limits or Limits())


async def newcomer(platform: Platform, dsn: DSN, **permitted: Any) -> Caller:
    """Create an application, a namespace and a queue for this test only. Return a caller that may use them."""
    name = new_id()
    made = await asyncio.to_thread(
        bootstrap, dsn, application=name, namespace=name, environment="test", queue="tests", **permitted
    )
    return await access.authenticate(platform.reads, made["token"])


@dataclass(frozen=True, slots=True)
class Shop:
    """A new application with one queue, used through one node. `through` returns the same application at another
    node.

    With `remembers`, acknowledgements use what the claims have returned, as in a consumer's session.
    """

    platform: Platform
    caller: Caller
    remembers: bool = False
    given: dict[tuple[str, int], SentDelivery] = field(default_factory=dict)

    @classmethod
    async def open(cls, platform: Platform, dsn: DSN) -> Shop:
        """Bootstrap names that no other test uses."""
        return cls(platform, await newcomer(platform, dsn, event_access=True))

    def through(self, platform: Platform) -> Shop:
        """The same application at another node."""
        return replace(self, platform=platform)

    async def subscribe(
        self, *, window: int = 64, budget: int = 10, event_type: EventType = EventType.SUBMITTED
    ) -> str:
        """Subscribe to one type of event. By default, each submit is one event."""
        request = CreateSubscription(
            queue_id=self.caller.queue_id, event_types=[event_type], window=window, attempt_budget=budget
        )
        made, _ = await subscriptions.create(self.platform, self.caller, new_id(), request)
        return made.subscription_id

    async def submit(self, count: int = 1) -> list[str]:
        """Submit tasks one after the other. Return their ids."""
        request = SubmitTask(
            queue_id=self.caller.queue_id,
            handler="test.handler",
            handler_version="v1",
            payload_version="v1",
            payload=Raw(b"{}"),
        )
        checked = submit.check(request, {}, self.platform.limits)
        made = [await submit.submit(self.platform, self.caller, new_id(), checked) for _ in range(count)]
        return [row["task_id"] for row in made if not isinstance(row, str)]

    async def set_enabled(self, subscription_id: str, enabled: bool) -> None:
        """Pause or resume."""
        await subscriptions.set_enabled(self.platform, self.caller, subscription_id, enabled=enabled)

    async def claim(self, subscription_id: str, room: int = 100, consumer_id: str = "c" * 32) -> list[Delivery]:
        """Claim as a consumer's session does."""
        claimed = await deliveries.claim(self.platform, subscription_id, consumer_id, room)
        if self.remembers:
            for one, number in zip(claimed.deliveries, claimed.numbers, strict=True):
                self.given[one.proof.delivery_id, one.proof.epoch] = SentDelivery(number, one.proof, ends=0)
        return list(claimed.deliveries)

    async def ack(self, subscription_id: str, *proofs: Proof) -> list[Verdict]:
        """Acknowledge."""
        if self.remembers:
            answer = await deliveries.acknowledge_sets(self.platform, subscription_id, SetAck(proofs), self.given)
        # A repetition gets the same verdicts, and this form lists them all.
        verdicts = (await deliveries.acknowledge(self.platform, subscription_id, Ack(deliveries=proofs))).verdicts
        assert not self.remembers or answer.refused == tuple(one for one in verdicts if one.code)
        return list(verdicts)

    async def release(
        self, subscription_id: str, *proofs: Proof, started: bool, delay: Delay | None = None
    ) -> list[Verdict]:
        """Release all of these, started or not."""
        items = tuple(Released(proof=one, started=started, delay=delay) for one in proofs)
        return list((await deliveries.release(self.platform, subscription_id, Release(deliveries=items))).verdicts)

    async def rows(self, subscription_id: str) -> list[Row]:
        """The subscription's deliveries, oldest first, read from the table."""
        columns = ", ".join(Row._fields)
        found = await self.sql(
            f"SELECT {columns} FROM deliveries WHERE subscription_id = '{subscription_id}' ORDER BY delivery_no"
        )
        return [Row(*one) for one in found]

    async def end_leases(self, subscription_id: str) -> None:
        """Change all leases of a subscription so that they ended a second ago."""
        await self.platform.pool.run(lambda tx: tx.execute(_leases_over(subscription_id)), budget_s=BUDGET_S)

    async def sql(self, query: str) -> list[tuple[Any, ...]]:
        """Run a query and return its rows."""

        async def work(tx: Transaction) -> list[tuple[Any, ...]]:
            return await tx.fetch(Statement(in_layout(query).replace("%", "%%")))

        return await self.platform.pool.read(work, budget_s=BUDGET_S)

    async def change(self, text: str) -> int:
        """Run a statement that writes. Return the number of rows that it matched."""

        async def work(tx: Transaction) -> int:
            return (await tx.execute(Statement(in_layout(text).replace("%", "%%")))).rowcount

        return await self.platform.pool.run(work, budget_s=BUDGET_S)


def words(verdicts: Iterable[Verdict]) -> list[str]:
    """Disposition and code of each verdict, in order."""
    return [f"{one.disposition} {one.code}" if one.code else str(one.disposition) for one in verdicts]


def proofs(leased: Sequence[Delivery]) -> list[Proof]:
    """The proofs of the leases."""
    return [one.proof for one in leased]


def event_text(leased: Delivery) -> str:
    """The event's text, which is inserted into the frame unchanged."""
    assert isinstance(leased.event, Raw)
    return bytes(leased.event).decode()


def _leases_over(subscription_id: str) -> Statement:
    return Statement(
        in_layout(
            "UPDATE deliveries SET lease_until = UTC_TIMESTAMP(6) - INTERVAL 1 SECOND "
            f"WHERE subscription_id = '{subscription_id}' AND state = 'LEASED'"
        )
    )


async def end_leases(dsn: DSN, subscription_id: str) -> None:
    """Change all leases of a subscription so that they ended a second ago, on a separate connection."""
    lane = Lane(dsn)
    try:
        await lane.run(lambda tx: tx.execute(_leases_over(subscription_id)), budget_s=BUDGET_S)
    finally:
        await lane.close()


async def list_in_order(dsn: DSN, first_task_id: str, second_task_id: str) -> None:
    """Let the deliveries of these tasks change places if necessary, so that a replay has them in this order."""
    query = "SELECT delivery_no FROM deliveries JOIN events USING (event_id) WHERE task_id = %s"
    first, second = [(await admin.sql(dsn, query, task_id))[0][0] for task_id in (first_task_id, second_task_id)]
    if first > second:
        spare = 10**12
        for old, new in ((first, spare), (second, first), (spare, second)):
            await admin.sql(dsn, "UPDATE deliveries SET delivery_no = %s WHERE delivery_no = %s", new, old)
