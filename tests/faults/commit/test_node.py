"""A node whose COMMIT is not answered guesses nothing: the same proof, reported again, gets the receipt."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import pytest

from orbit.protocol.events.frames import Hello
from orbit.protocol.json.values import new_id
from tests.support.platform.nodes import Api, Node, unswept_node
from tests.support.processes.waiting import until
from tests.support.wire.events_client import EventsClient, Refusal, socket
from toxiproxy import CutBeforeCommit, DelayCommitOk, DropCommitOk, End, Fault, MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN

BOTH_WAYS = pytest.mark.parametrize("fault", [DropCommitOk(), CutBeforeCommit()], ids=lambda fault: fault.name)
WAIT_S = 30.0


class Behind:
    """A node behind a fault proxy, and one beside it that looks and changes things without the proxy.

    The node's sweeper is stopped: the only transactions through the proxy are those that the test asks for.
    """

    def __init__(self, proxy: MySQLProxy, node: Node, beside: Api, token: str, subscription_id: str) -> None:
        self.proxy = proxy
        self.node = node
        self.beside = beside
        self.token = token
        self.subscription_id = subscription_id

    def consumer(self) -> Any:
        """A greeted consumer of the node behind the proxy."""
        return EventsClient.open(self.node.base_url, self.token, self.subscription_id)

    async def deliveries(self) -> list[dict[str, Any]]:
        """What the other node shows."""
        answer = await self.beside.http.get(f"/v1/subscriptions/{self.subscription_id}/deliveries")
        return list(answer.json()["deliveries"])

    async def states(self) -> list[tuple[str, int]]:
        """State and attempts, oldest first."""
        return [(one["state"], one["attempts"]) for one in await self.deliveries()]


@pytest.fixture
async def behind(platform_dsn: DSN, credentials: dict[str, Any], api: Api) -> AsyncIterator[Behind]:
    made = await api.subscribe(event_types=["task.submitted"])
    async with MySQLProxy(*platform_dsn.hosts[0]) as proxy, unswept_node(platform_dsn, proxy) as node:
        yield Behind(proxy, node, api, credentials["token"], made.json()["subscription_id"])


@asynccontextmanager
async def holding_one(behind: Behind) -> AsyncIterator[tuple[EventsClient, Any]]:
    """A consumer with one delivery and no capacity for another, so that the node claims no more."""
    await behind.beside.submit()
    async with behind.consumer() as consumer:
        await consumer.capacity(1)
        held = await consumer.delivery()
        await consumer.capacity(0)
        yield consumer, held


@pytest.mark.long
async def test_an_ack_whose_commit_is_not_answered_is_unavailable_and_the_same_proof_gets_its_receipt(
    behind: Behind,
) -> None:
    async with holding_one(behind) as (consumer, held):
        armed = behind.proxy.arm(DropCommitOk(End.RST))
        with pytest.raises(Refusal) as refused:
            await consumer.ack(held.proof)
        assert armed.fired
        assert refused.value.code == "UNAVAILABLE"
        (committed,) = await behind.deliveries()
        assert committed["state"] == "ACKED"

        (receipt,) = await consumer.ack(held.proof)

    assert receipt.to_body()["disposition"] == "ACKED"
    assert receipt.to_body()["acked_at"] == committed["acked_at"]
    assert await behind.states() == [("ACKED", 1)]


async def test_an_ack_whose_commit_never_arrived_is_unavailable_as_well_and_counts_when_it_is_reported_again(
    behind: Behind,
) -> None:
    async with holding_one(behind) as (consumer, held):
        armed = behind.proxy.arm(CutBeforeCommit(End.RST))
        with pytest.raises(Refusal) as refused:
            await consumer.ack(held.proof)
        assert armed.fired
        assert refused.value.code == "UNAVAILABLE"
        assert await behind.states() == [("LEASED", 1)]

        (receipt,) = await consumer.ack(held.proof)

    assert str(receipt.disposition) == "ACKED"
    assert await behind.states() == [("ACKED", 1)]


@BOTH_WAYS
async def test_a_release_that_is_reported_again_gives_back_one_attempt(behind: Behind, fault: Fault) -> None:
    async with holding_one(behind) as (consumer, held):
        armed = behind.proxy.arm(fault)
        with pytest.raises(Refusal):
            await consumer.release(held.proof, started=False)
        assert armed.fired

        (verdict,) = await consumer.release(held.proof, started=False)

    assert str(verdict.disposition) == "RELEASED"
    assert await behind.states() == [("PENDING", 0)]


async def test_a_claim_whose_commit_is_not_answered_is_pushed_when_its_outcome_is_known(behind: Behind) -> None:
    await behind.beside.submit()
    async with behind.consumer() as consumer:
        armed = behind.proxy.arm(DropCommitOk(End.FIN))
        await consumer.capacity(1)
        await armed.wait(20)
        delivery = await consumer.delivery()
        assert await behind.states() == [("LEASED", 1)]

    assert (delivery.attempt, delivery.proof.epoch) == (1, 1)


@BOTH_WAYS
async def test_an_event_that_is_leased_as_it_is_created_is_pushed_once_after_a_lost_commit(
    behind: Behind, platform_dsn: DSN, fault: Fault
) -> None:
    made = await behind.beside.subscribe(event_types=["task.cancelled"])
    behind.subscription_id = made.json()["subscription_id"]
    task_id = (await behind.beside.submit()).json()["task"]["task_id"]
    mine = {"queue_id": "", "token": behind.token}
    # The session of this node does not look again by itself, so the next COMMIT is that of the cancellation.
    async with (
        unswept_node(platform_dsn, behind.proxy, rest_s=WAIT_S) as behind.node,
        behind.consumer() as consumer,
        Api(behind.node.base_url, mine) as api,
    ):
        await consumer.capacity(1)
        session = await behind.node.until_waiting(behind.beside.queue_id)
        armed = behind.proxy.arm(fault)
        with patch.object(session, "take", wraps=session.take) as take:
            lost = await api.cancel(task_id)
        assert armed.fired
        assert lost.status_code == 503
        _, leased = take.call_args.args

        assert (await api.cancel(task_id)).status_code == 200
        delivery = await consumer.delivery()
        assert await behind.states() == [("LEASED", 1)]

    assert (delivery.attempt, delivery.proof.epoch) == (1, 1)
    assert (delivery.proof == leased.proof) == isinstance(fault, DropCommitOk)


@pytest.mark.parametrize("event_type", ["task.submitted", "task.cancelled"])
async def test_what_is_leased_for_a_connection_as_it_ends_goes_to_another_consumer(
    behind: Behind, platform_dsn: DSN, event_type: str
) -> None:
    """A claim leases the event of a submission, and a cancellation leases its event as it creates it."""
    made = await behind.beside.subscribe(event_types=[event_type])
    behind.subscription_id = made.json()["subscription_id"]
    task_id = (await behind.beside.submit()).json()["task"]["task_id"]
    mine = {"queue_id": "", "token": behind.token}
    committed = asyncio.Event()
    async with (
        unswept_node(platform_dsn, behind.proxy, rest_s=WAIT_S) as behind.node,
        Api(behind.node.base_url, mine) as api,
        asyncio.TaskGroup() as group,
    ):
        async with behind.consumer() as lost:
            if event_type == "task.cancelled":
                await lost.capacity(1)
                await behind.node.until_waiting(behind.beside.queue_id)
            armed = behind.proxy.arm(DelayCommitOk(committed))
            group.create_task(lost.capacity(1) if event_type == "task.submitted" else api.cancel(task_id))
            await armed.wait(WAIT_S)
            assert await behind.states() == [("LEASED", 1)]
            lost.connection.transport.abort()
            await lost.closed()
        # A node that has not noticed the end yet would send the delivery, which then waits for the end of its lease.
        await until(lambda: not behind.node.platform.tally.sessions.total())
        async with behind.consumer() as other:
            await other.capacity(1)
            committed.set()
            delivery = await other.delivery()

    assert (delivery.attempt, delivery.proof.epoch) == (1, 2)


async def test_a_grant_whose_commit_is_not_answered_is_settled_by_the_same_key(behind: Behind) -> None:
    key = new_id()
    mine = {"queue_id": "", "token": behind.token}
    async with holding_one(behind) as (_, held), Api(behind.node.base_url, mine) as api:
        armed = behind.proxy.arm(DropCommitOk(End.FIN))
        url = f"/v1/deliveries/{held.proof.delivery_id}/grant"
        lost = await api.http.post(url, json={"attempts": 3}, headers={"Idempotency-Key": key})
        assert armed.fired
        assert (lost.status_code, lost.json()["code"]) == (503, "UNAVAILABLE")

        again = await api.http.post(url, json={"attempts": 3}, headers={"Idempotency-Key": key})

    assert (again.status_code, again.json()["attempt_budget"]) == (200, 13)


async def test_a_hello_without_a_database_is_refused_with_try_again_later(behind: Behind) -> None:
    async with socket(behind.node.base_url, behind.token) as connection:
        client = EventsClient(connection)
        client._reading = asyncio.create_task(client._read())
        armed = behind.proxy.arm(DropCommitOk(End.RST))
        # What the platform takes back of a consumer that returns is a transaction.
        hello = Hello(subscription_id=behind.subscription_id, consumer_id=new_id(), held=())
        with pytest.raises(Refusal) as refused:
            await client.hello(hello)

        assert armed.fired
        assert refused.value.code == "UNAVAILABLE"
        assert await client.closed() == 1013
