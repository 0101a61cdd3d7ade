"""`pulse.events.v1` over a real socket: greeting, capacity, credit, answers, and every way in which it ends."""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus

from orbit.protocol.errors import ErrorCode
from orbit.protocol.events.frames import Ack, Capacity, Hello, Proof
from orbit.protocol.json.values import Secret, format_time, new_id
from orbit.protocol.limits import Limits
from orbit.protocol.session.machine import Requested
from orbit.server.services.access import authenticate
from orbit.server.web.sessions.consumer import Consumer
from tests.support.database import admin
from tests.support.platform.deliveries import end_leases
from tests.support.platform.nodes import Api, Node, fresh_credentials, patient_node, running_node
from tests.support.platform.rows import sql, waiting_for_lock
from tests.support.suspension import suspend
from tests.support.timeouts import time_out
from tests.support.wire.bad_frames import BAD_FRAMES, in_parts_with_a_ping
from tests.support.wire.events_client import DEADLINE_S, EventsClient, Refusal, event_of, socket

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from contextlib import AbstractAsyncContextManager

    from websockets.asyncio.client import ClientConnection

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.sandbox import MySQLServer

pytestmark = pytest.mark.lowest


class Scene:
    """One credential's subscription to task.submitted on one node."""

    def __init__(self, node: Node, api: Api, credentials: dict[str, Any], subscription_id: str) -> None:
        self.node = node
        self.api = api
        self.token: str = credentials["token"]
        self.subscription_id = subscription_id

    def consumer(self) -> AbstractAsyncContextManager[EventsClient]:
        """A greeted consumer."""
        return EventsClient.open(self.node.base_url, self.token, self.subscription_id)

    async def submit(self, count: int) -> list[str]:
        return [(await self.api.submit()).json()["task"]["task_id"] for _ in range(count)]

    async def look(self, consumer: EventsClient, capacity: int) -> None:
        """Make the node look for deliveries at this capacity: the second answer waits for what the first started."""
        await consumer.capacity(capacity)
        await consumer.capacity(capacity)

    async def deliveries(self) -> list[tuple[str, int]]:
        """State and attempts of each delivery, oldest first."""
        page = (await self.api.http.get(f"/v1/subscriptions/{self.subscription_id}/deliveries")).json()
        return [(one["state"], one["attempts"]) for one in page["deliveries"]]


async def scene_on(node: Node, credentials: dict[str, Any], api: Api, **given: Any) -> Scene:
    made = await api.subscribe(event_types=["task.submitted"], **given)
    return Scene(node, api, credentials, made.json()["subscription_id"])


@pytest.fixture(scope="module")
async def node(platform_dsn: DSN) -> AsyncIterator[Node]:
    """A node that hardly ever looks by itself: what happens in time happens because somebody was woken."""
    async with patient_node(platform_dsn, node_poll_s=60) as running:
        yield running


@pytest.fixture
async def scene(node: Node, credentials: dict[str, Any], api: Api) -> Scene:
    return await scene_on(node, credentials, api)


async def test_deliveries_come_with_the_frozen_event_and_an_ack_ends_them(scene: Scene) -> None:
    tasks = await scene.submit(2)
    async with scene.consumer() as consumer:
        await consumer.capacity(5)
        first, second = await consumer.delivery(), await consumer.delivery()

        assert [event_of(one)["task_id"] for one in (first, second)] == tasks
        assert event_of(first)["event_type"] == "task.submitted"
        assert (first.attempt, first.attempt_budget, first.proof.epoch) == (1, 10, 1)
        verdicts = await consumer.ack(first.proof, second.proof)

    assert [str(one.disposition) for one in verdicts] == ["ACKED", "ACKED"]
    assert await scene.deliveries() == [("ACKED", 1), ("ACKED", 1)]


async def test_an_event_that_is_committed_while_a_consumer_waits_is_pushed(scene: Scene) -> None:
    async with scene.consumer() as consumer:
        await consumer.capacity(1)
        (task,) = await scene.submit(1)

        assert event_of(await consumer.delivery())["task_id"] == task


async def test_a_waiting_consumer_gets_the_end_of_a_task_without_a_second_transaction(scene: Scene) -> None:
    made = await scene.api.subscribe(event_types=["task.cancelled"])
    scene.subscription_id = made.json()["subscription_id"]
    tasks = await scene.submit(4)
    async with scene.consumer() as consumer:
        await consumer.capacity(2)
        held = []
        for task in tasks[:2]:
            await scene.node.until_waiting(scene.api.queue_id)
            await scene.api.cancel(task)
            held.append(await consumer.delivery())
            # The lease began when the event was created.
            assert event_of(held[-1])["occurred_at"] == format_time(held[-1].server_time)
        await scene.api.cancel(tasks[2])
        await scene.look(consumer, 2)
        assert await scene.deliveries() == [("LEASED", 1), ("LEASED", 1), ("PENDING", 0)]

        await consumer.ack(*(one.proof for one in held))
        await consumer.delivery()
        await consumer.capacity(0)
        await scene.api.cancel(tasks[3])
        await scene.look(consumer, 0)
        assert await scene.deliveries() == [("ACKED", 1), ("ACKED", 1), ("LEASED", 1), ("PENDING", 0)]


async def test_nothing_is_pushed_before_a_capacity_and_never_more_than_it(scene: Scene) -> None:
    await scene.submit(3)
    async with scene.consumer() as consumer:
        # Other requests are answered; the session would raise at a push that comes before the first confirmation.
        assert (await scene.deliveries()) == [("PENDING", 0)] * 3
        await consumer.capacity(2)
        held = [await consumer.delivery(), await consumer.delivery()]

        await scene.look(consumer, 2)
        assert await scene.deliveries() == [("LEASED", 1), ("LEASED", 1), ("PENDING", 0)]
        await consumer.ack(held[0].proof)
        await consumer.delivery()
        assert await scene.deliveries() == [("ACKED", 1), ("LEASED", 1), ("LEASED", 1)]


async def test_capacity_zero_stops_and_a_release_gives_everything_back(scene: Scene) -> None:
    await scene.submit(3)
    async with scene.consumer() as consumer:
        await consumer.capacity(2)
        held = [await consumer.delivery(), await consumer.delivery()]
        await consumer.capacity(0)
        verdicts = await consumer.release(*(one.proof for one in held), started=False)
        await scene.look(consumer, 0)

        assert [str(one.disposition) for one in verdicts] == ["RELEASED", "RELEASED"]
        assert consumer.deliveries.empty()
        assert await scene.deliveries() == [("PENDING", 0)] * 3


async def test_a_release_of_started_work_frees_the_slot_and_not_the_lease(scene: Scene) -> None:
    await scene.submit(2)
    async with scene.consumer() as consumer:
        await consumer.capacity(1)
        failed = await consumer.delivery()
        await consumer.release(failed.proof, started=True)
        following = await consumer.delivery()

        assert following.proof.delivery_id != failed.proof.delivery_id
        assert await scene.deliveries() == [("LEASED", 1), ("LEASED", 1)]


async def test_a_guessed_proof_frees_no_slot(scene: Scene) -> None:
    await scene.submit(2)
    async with scene.consumer() as consumer:
        await consumer.capacity(1)
        held = await consumer.delivery()
        (verdict,) = await consumer.ack(replace(held.proof, lease_secret=Secret.new()))
        await scene.look(consumer, 1)

        assert str(verdict.code) == "INVALID_PROOF"
        assert await scene.deliveries() == [("LEASED", 1), ("PENDING", 0)]


async def test_nothing_that_was_claimed_before_follows_the_confirmation_of_a_smaller_capacity(
    node: Node, credentials: dict[str, Any], scene: Scene
) -> None:
    await scene.submit(1)
    consumer = Consumer(node.platform, await authenticate(node.platform.reads, scene.token))
    await consumer.greet(Hello(subscription_id=scene.subscription_id, consumer_id=new_id()))
    said: list[str] = []
    pushing, go_on = asyncio.Event(), asyncio.Event()

    async def push(name: str, body: object) -> None:
        pushing.set()
        await go_on.wait()
        said.append(name)

    async def announce(sequence: int, capacity: int) -> None:
        async def reply(body: object) -> None:
            said.append(f"confirmed {capacity}")

        body = Capacity(sequence=sequence, capacity=capacity)
        begin_by = asyncio.get_running_loop().time() + DEADLINE_S
        await consumer.serve(Requested(new_id(), "consumer.capacity", body), reply, begin_by)

    async with asyncio.TaskGroup() as group:
        pusher = group.create_task(consumer.push_all(push))
        await announce(1, 1)
        await asyncio.wait_for(pushing.wait(), DEADLINE_S)
        stopping = group.create_task(announce(2, 0))
        await asyncio.wait((stopping,), timeout=0.05)
        go_on.set()
        await stopping
        pusher.cancel()

    assert said == ["confirmed 1", "event.deliver", "confirmed 0"]


async def test_what_one_consumer_releases_another_one_gets(scene: Scene) -> None:
    await scene.submit(1)
    async with scene.consumer() as one, scene.consumer() as other:
        await one.capacity(1)
        held = await one.delivery()
        await other.capacity(1)
        await one.capacity(0)
        await one.release(held.proof, started=False)

        again = await other.delivery()
        assert (again.proof.delivery_id, again.attempt, again.proof.epoch) == (held.proof.delivery_id, 1, 2)


async def test_a_delivery_whose_lease_ran_out_frees_its_slot_and_comes_again(
    platform_dsn: DSN, credentials: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with (
        running_node(platform_dsn, limits=Limits(heartbeat_s=3_600, node_poll_s=0.05)) as node,
        Api(node.base_url, credentials) as api,
    ):
        scene = await scene_on(node, credentials, api)
        await scene.submit(1)
        async with scene.consumer() as consumer:
            await consumer.capacity(1)
            first = await consumer.delivery()
            # The lease ends by the node's clock and by that of the database.
            suspend(monkeypatch, Limits().delivery_lease_s)
            await end_leases(platform_dsn, scene.subscription_id)
            second = await consumer.delivery()

            assert second.proof.delivery_id == first.proof.delivery_id
            assert (second.attempt, second.proof.epoch) == (2, 2)
            (stale,) = await consumer.ack(first.proof)
            assert str(stale.code) == "STALE_EPOCH"
            (receipt,) = await consumer.ack(second.proof)
            assert str(receipt.disposition) == "ACKED"


async def test_a_paused_subscription_pushes_nothing_until_it_is_resumed(scene: Scene) -> None:
    url = f"/v1/subscriptions/{scene.subscription_id}"
    async with scene.consumer() as consumer:
        await consumer.capacity(1)
        assert (await scene.api.http.post(f"{url}/pause", json={})).json()["enabled"] is False
        (task,) = await scene.submit(1)
        await scene.look(consumer, 1)
        assert await scene.deliveries() == [("PENDING", 0)]

        assert (await scene.api.http.post(f"{url}/resume", json={})).json()["enabled"] is True
        assert event_of(await consumer.delivery())["task_id"] == task


async def test_requests_in_flight_are_answered_in_their_order(scene: Scene) -> None:
    await scene.submit(8)
    async with scene.consumer() as consumer:
        await consumer.capacity(8)
        held = [await consumer.delivery() for _ in range(8)]
        sent: list[str] = []
        asking = []
        for one in held:
            message_id = new_id()
            sent.append(message_id)
            data = consumer.session.request("event.ack", Ack(deliveries=(one.proof,)), message_id)
            asking.append(asyncio.ensure_future(consumer._ask(message_id, data)))
        await asyncio.gather(*asking)

        assert consumer.answers[-8:] == sent


async def test_an_invalid_body_costs_its_own_request_only(scene: Scene) -> None:
    async with scene.consumer() as consumer:
        await consumer.capacity(1)
        message_id = new_id()
        data = consumer.session.request(
            "event.ack", Ack(deliveries=(Proof(delivery_id=new_id(), epoch=1, lease_secret=Secret.new()),)), message_id
        )
        broken = json.loads(data)
        broken["body"]["deliveries"][0]["epoch"] = 1
        with pytest.raises(Refusal) as refused:
            await consumer._ask(message_id, json.dumps(broken).encode())

        assert refused.value.code == "INVALID_ARGUMENT"
        assert (await consumer.capacity(2)).capacity == 2


async def test_a_capacity_that_goes_back_is_refused(scene: Scene) -> None:
    async with scene.consumer() as consumer:
        await consumer.capacity(1)
        await consumer.capacity(1)
        message_id = new_id()
        data = consumer.session.request("consumer.capacity", Capacity(sequence=3, capacity=1), message_id)
        with pytest.raises(Refusal) as refused:
            await consumer._ask(message_id, data.replace(b'"sequence":"3"', b'"sequence":"1"'))

        assert refused.value.code == "STATE_CONFLICT"


async def test_two_connections_with_one_consumer_id_take_each_others_deliveries(scene: Scene) -> None:
    (task,) = await scene.submit(1)
    async with scene.consumer() as first, AsyncExitStack() as later:
        await first.capacity(1)
        lost = await first.delivery()
        await first.capacity(0)

        connection = await later.enter_async_context(socket(scene.node.base_url, scene.token))
        second = EventsClient(connection)
        await later.enter_async_context(second.reading())
        await second.hello(Hello(subscription_id=scene.subscription_id, consumer_id=first.consumer_id, held=()))
        assert [verdict.code for verdict in await first.ack(lost.proof)] == [ErrorCode.STATE_CONFLICT]
        await second.capacity(1)
        again = await second.delivery()

        assert event_of(again)["task_id"] == task
        assert (again.attempt, again.proof.epoch) == (1, 2)
        assert [verdict.code for verdict in await first.ack(lost.proof)] == [ErrorCode.STALE_EPOCH]
        assert [str(verdict.disposition) for verdict in await second.ack(again.proof)] == ["ACKED"]


# Before the upgrade.


@pytest.mark.parametrize(
    ("token", "subprotocol", "status", "code"),
    [
        ("none", "pulse.events.v1", 401, "UNAUTHENTICATED"),
        ("A" * 43, "pulse.events.v1", 401, "UNAUTHENTICATED"),
        (None, "pulse.events.v2", 426, "UNSUPPORTED_PROTOCOL"),
    ],
)
async def test_the_upgrade_is_refused_with_json(
    scene: Scene, token: str | None, subprotocol: str, status: int, code: str
) -> None:
    with pytest.raises(InvalidStatus) as refused:
        async with socket(scene.node.base_url, token or scene.token, subprotocol):
            pass

    assert refused.value.response.status_code == status
    assert refused.value.response.headers["Content-Type"] == "application/json"
    body = json.loads(refused.value.response.body or b"")
    assert body["code"] == code
    assert len(body["request_id"]) == 32


async def test_the_upgrade_is_refused_without_the_permission_to_consume(node: Node, platform_dsn: DSN) -> None:
    producer = await fresh_credentials(platform_dsn, event_access=False)

    with pytest.raises(InvalidStatus) as refused:
        async with socket(node.base_url, producer["token"]):
            pass

    assert refused.value.response.status_code == 403
    assert json.loads(refused.value.response.body or b"")["code"] == "PERMISSION_DENIED"


# At the hello.


async def refused_hello(node: Node, token: str, subscription_id: str) -> tuple[str, int | None]:
    """Code of the refusal and of the close."""
    async with socket(node.base_url, token) as connection:
        client = EventsClient(connection)
        client._reading = asyncio.create_task(client._read())
        with pytest.raises(Refusal) as refused:
            await client.greet(subscription_id)
        return refused.value.code, await client.closed()


async def test_a_credential_of_another_queue_is_refused_and_spends_no_attempt(
    scene: Scene, credentials: dict[str, Any], platform_dsn: DSN
) -> None:
    names = {name: credentials[name] for name in ("application", "namespace", "environment")}
    other = await fresh_credentials(platform_dsn, **names, queue="another")
    await scene.submit(1)

    assert await refused_hello(scene.node, other["token"], scene.subscription_id) == ("PERMISSION_DENIED", 1008)
    assert await scene.deliveries() == [("PENDING", 0)]


# How it ends.


async def ending(connection: ClientConnection) -> tuple[list[dict[str, Any]], int | None]:
    """The frames until the server closes, and its close code."""
    frames: list[dict[str, Any]] = []
    try:
        async with asyncio.timeout(DEADLINE_S):
            while True:
                frames.append(json.loads(await connection.recv()))
    except ConnectionClosed:
        return frames, connection.close_code


ENVELOPE = {"protocol_version": "1", "type": "consumer.hello", "message_id": "a" * 32}
BROKEN = [
    "{",
    "[]",
    '{"protocol_version":"1"}',
    json.dumps(ENVELOPE | {"body": {}, "protocol_version": "2"}),
    json.dumps(ENVELOPE | {"body": {}, "unknown": 1}),
    json.dumps(ENVELOPE | {"body": {}, "type": "event.ack"}),
    json.dumps(ENVELOPE | {"body": {}, "type": "worker.hello"}),
    json.dumps(ENVELOPE)[:-1] + ',"body":{},"body":{}}',
]


@pytest.mark.parametrize("text", BROKEN)
async def test_a_frame_that_breaks_the_rules_is_told_and_ends_it_with_1002(scene: Scene, text: str) -> None:
    async with socket(scene.node.base_url, scene.token) as connection:
        await connection.send(text)
        frames, code = await ending(connection)

    assert [(one["type"], one["error"]["code"]) for one in frames] == [("error", "INVALID_ARGUMENT")]
    assert code == 1002


async def test_a_second_hello_ends_it_with_1002(scene: Scene) -> None:
    async with scene.consumer() as consumer:
        await consumer.connection.send(
            json.dumps(ENVELOPE | {"body": {"subscription_id": "a" * 32, "consumer_id": "a" * 32}})
        )

        assert await consumer.closed() == 1002


async def test_a_hello_with_a_wrong_body_is_refused(scene: Scene) -> None:
    async with socket(scene.node.base_url, scene.token) as connection:
        await connection.send(json.dumps(ENVELOPE | {"body": {"subscription_id": 1, "consumer_id": "a" * 32}}))
        frames, code = await ending(connection)

    assert [(one["error"]["code"], one["reply_to"]) for one in frames] == [("INVALID_ARGUMENT", "a" * 32)]
    assert code == 1008


def hello(scene: Scene) -> bytes:
    body = {"subscription_id": scene.subscription_id, "consumer_id": new_id()}
    return json.dumps(ENVELOPE | {"body": body}).encode()


@pytest.mark.parametrize("what", BAD_FRAMES)
async def test_a_bad_frame_ends_it_with_its_code(scene: Scene, what: str) -> None:
    wire, close_code = BAD_FRAMES[what]
    async with socket(scene.node.base_url, scene.token) as connection:
        connection.transport.write(wire(hello(scene), True))

        assert await ending(connection) == ([], close_code)


async def test_a_message_in_parts_with_a_ping_between_them_is_read(scene: Scene) -> None:
    async with socket(scene.node.base_url, scene.token) as connection:
        connection.transport.write(in_parts_with_a_ping(hello(scene), True))

        assert json.loads(await connection.recv())["type"] == "consumer.welcome"


async def test_an_event_committed_at_one_node_reaches_a_consumer_of_another(scene: Scene, platform_dsn: DSN) -> None:
    async with (
        running_node(platform_dsn) as other,
        EventsClient.open(other.base_url, scene.token, scene.subscription_id) as consumer,
    ):
        await consumer.capacity(1)
        (task,) = await scene.submit(1)

        assert event_of(await consumer.delivery())["task_id"] == task


@pytest.fixture
async def timed(platform_dsn: DSN, credentials: dict[str, Any]) -> AsyncIterator[Scene]:
    """A scene on a node whose time limits for silent peers only the test ends."""
    limits = Limits(handshake_s=111, read_idle_s=222)
    async with running_node(platform_dsn, limits=limits) as node, Api(node.base_url, credentials) as api:
        yield await scene_on(node, credentials, api)


async def test_a_peer_that_never_says_hello_is_closed_with_1008(timed: Scene) -> None:
    async with socket(timed.node.base_url, timed.token) as connection:
        await time_out(timed.node.platform.limits.handshake_s)
        assert await ending(connection) == ([], 1008)


async def test_a_peer_that_says_nothing_any_more_is_closed_with_1008(timed: Scene) -> None:
    async with timed.consumer() as consumer:
        await consumer.capacity(1)
        await time_out(timed.node.platform.limits.read_idle_s)

        assert await consumer.closed() == 1008


async def test_a_stopping_node_closes_with_1012_and_leaves_the_deliveries_leased(
    scene: Scene, platform_dsn: DSN
) -> None:
    await scene.submit(1)
    async with AsyncExitStack() as running:
        stopping = await running.enter_async_context(running_node(platform_dsn))
        async with EventsClient.open(stopping.base_url, scene.token, scene.subscription_id) as consumer:
            await consumer.capacity(1)
            held = await consumer.delivery()
            await running.aclose()

            assert await consumer.closed() == 1012
    assert await scene.deliveries() == [("LEASED", 1)]
    async with scene.consumer() as again:
        (receipt,) = await again.ack(held.proof)
        assert str(receipt.disposition) == "ACKED"


async def test_deliveries_of_a_lost_connection_stay_leased_and_their_proof_holds_on_the_next(scene: Scene) -> None:
    await scene.submit(2)
    async with scene.consumer() as consumer:
        await consumer.capacity(2)
        held = [await consumer.delivery(), await consumer.delivery()]
        consumer.connection.transport.abort()
        await consumer.closed()

    async with scene.consumer() as again:
        await again.capacity(2)
        assert await scene.deliveries() == [("LEASED", 1), ("LEASED", 1)]
        verdicts = await again.ack(*(one.proof for one in held))
        assert [str(one.disposition) for one in verdicts] == ["ACKED", "ACKED"]
    assert await scene.deliveries() == [("ACKED", 1), ("ACKED", 1)]


async def test_deliveries_that_were_lost_twice_follow_each_other_without_a_poll(scene, platform_dsn):
    tasks = await scene.submit(4)
    await admin.sql(
        platform_dsn,
        "UPDATE deliveries SET attempts = 2, epoch = 2, lease_until = created_at WHERE subscription_id = %s",
        scene.subscription_id,
    )
    async with scene.consumer() as consumer:
        await consumer.capacity(4)
        for task in tasks:
            one = await consumer.delivery()
            assert (event_of(one)["task_id"], one.attempt) == (task, 3)
            await consumer.ack(one.proof)


@pytest.mark.parametrize("table", ["tasks", "subscriptions"])
async def test_a_transaction_that_outlives_a_connection_leases_nothing_to_it(
    mysql: MySQLServer, platform_dsn: DSN, scene: Scene, table: str
) -> None:
    """The transaction that creates the event waits for its task, or a claim waits for the subscription."""
    made = await scene.api.subscribe(event_types=["task.cancelled"])
    scene.subscription_id = made.json()["subscription_id"]
    (task,) = await scene.submit(1)
    locked, go_on = asyncio.Event(), asyncio.Event()

    async def lock(tx: Transaction) -> None:
        await tx.fetch(sql(f"SELECT 1 FROM {table} WHERE queue_id = :queue_id FOR UPDATE"), {"queue_id": queue_id})
        locked.set()
        await go_on.wait()

    queue_id = scene.api.queue_id
    async with AsyncExitStack() as later, asyncio.TaskGroup() as group:
        async with scene.consumer() as lost:
            if table == "subscriptions":
                await scene.api.cancel(task)
            else:
                await scene.look(lost, 1)
            group.create_task(scene.node.platform.pool.run(lock, budget_s=DEADLINE_S))
            await locked.wait()
            if table == "subscriptions":
                await lost.capacity(1)
            else:
                group.create_task(scene.api.cancel(task))
            await waiting_for_lock(mysql, platform_dsn, table)
            lost.connection.transport.abort()
            await lost.closed()
        again = EventsClient(await later.enter_async_context(socket(scene.node.base_url, scene.token)))
        await later.enter_async_context(again.reading())
        await again.hello(Hello(subscription_id=scene.subscription_id, consumer_id=lost.consumer_id, held=()))
        go_on.set()
        await again.capacity(1)

        delivery = await again.delivery()
        assert event_of(delivery)["task_id"] == task
        assert (delivery.attempt, delivery.proof.epoch) == (1, 1)
