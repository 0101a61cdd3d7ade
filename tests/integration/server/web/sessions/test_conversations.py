"""The conversations of tests/contract/*-conversations.md, held with a real node.

The client's frames are sent as they stand on the page. The node's have the same members and values; only ids, secrets
and times are its own. What happens between two frames, such as a cancellation, is done by the test after the frame
before it.
"""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any

from orbit.protocol.events import frames as event_frames
from orbit.protocol.json.values import Secret, new_id
from orbit.protocol.worker import frames as worker_frames
from orbit.server.services.workers.new_tasks import kind_of
from orbit.server.wake import subscription_key
from tests.support.contract.examples import Names
from tests.support.contract.pages import EVENTS_PAGE, WORKER_PAGE, Conversation
from tests.support.platform.rows import rows
from tests.support.wire import events_client, worker_client
from tests.support.wire.client import DEADLINE_S
from tests.support.wire.worker_client import TEXT, WorkerClient, registration

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    import pytest
    from websockets.asyncio.client import ClientConnection

    from tests.support.platform.nodes import Api, Node

QUEUE = "0a1b2c3d4e5f60718293a4b5c6d7e8f9"
SUBSCRIPTION = "5b1f7c0e9d2a4c38b6a1f0e2d3c4b5a6"
TASK = "70000000000000000000000000000001"
A_TASK, LOST, AGAIN, ZOMBIE, SUBMITTED, REFUSED = WORKER_PAGE.conversations(worker_frames.VOCABULARY)
CONSUMED, RECONNECTED, UNKNOWN = EVENTS_PAGE.conversations(event_frames.VOCABULARY)


class Talk:
    """One connection on which a conversation of a page is held."""

    def __init__(self, connection: ClientConnection, names: Names) -> None:
        self.names = names
        self._connection = connection
        self._unread: list[dict[str, Any]] = []

    async def hold(
        self, conversation: Conversation, after: Mapping[str, Callable[[], Awaitable[object]]] | None = None
    ) -> None:
        """Send the client's frames and compare the node's. `after` has what to do after the frame with an id."""
        for side, frame in conversation:
            if side == "client":
                await self._connection.send(json.dumps(self.names.real(frame)))
            else:
                got = await self.next(frame["type"], self.names.real(frame.get("reply_to")))
                self.names.compare(frame, got, frame["message_id"])
            if after and frame["message_id"] in after:
                await after[frame["message_id"]]()

    async def next(self, name: str, reply_to: str | None = None) -> dict[str, Any]:
        """The next frame of this type that answers this request, or none."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                for frame in self._unread:
                    if frame.get("reply_to") == reply_to and (reply_to or frame["type"] == name):
                        self._unread.remove(frame)
                        return frame
                self._unread.append(json.loads(await self._connection.recv()))

    def keep(self, frame: dict[str, Any]) -> None:
        """Put a frame back, to be compared later."""
        self._unread.append(frame)


def instance(conversation: Conversation) -> dict[str, str]:
    """An instance of this test's own for the one in a hello."""
    hello = conversation[0][1]["body"]
    return {hello["instance_id"]: new_id(), hello["instance_secret"]: Secret.new().reveal()}


async def test_a_task(node: Node, api: Api, credentials: dict[str, Any]) -> None:
    await api.submit("order-17", payload={"text": "  Hello Orbit  "})
    names = Names({QUEUE: api.queue_id, **instance(A_TASK)})
    async with worker_client.socket(node.base_url, credentials["token"]) as connection:
        await Talk(connection, names).hold(A_TASK)
    # The result comes back as canonical text.
    assert b'"result":{"text":"HELLO ORBIT"}' in (await api.http.get(names.text(f"/v1/tasks/{TASK}"))).content


async def test_a_lost_answer_and_the_same_process_connected_again(
    node: Node, api: Api, credentials: dict[str, Any]
) -> None:
    retry = {"max_attempts": 3, "initial_delay_ms": 1, "max_delay_ms": 1, "attempt_timeout_ms": 10_000}
    made = await api.submit(
        "order-17", payload={"text": "  safe retry  "}, priority=5, concurrency_key="customer:42", retry=retry
    )
    task_id = made.json()["task"]["task_id"]
    # The tokens of a key are counted from 1 in each queue.
    names = Names({QUEUE: api.queue_id, "17": "1", "18": "2", **instance(LOST)})

    async def limit(starts: int) -> None:
        """Allow so many starts in a day. Starts are only counted while there is a limit."""
        window = {"start_limit": starts, "start_window_ms": 86_400_000}
        assert (await api.http.put(f"/v1/queues/{api.queue_id}/limits", json=window)).is_success

    async def copy() -> None:
        async with worker_client.socket(node.base_url, credentials["token"]) as other:
            await Talk(other, names).hold(AGAIN[:1])
            assert json.loads(await other.recv())["type"] == "worker.welcome"

    await limit(2)
    async with worker_client.socket(node.base_url, credentials["token"]) as connection:
        talk = Talk(connection, names)
        await talk.hold(LOST)
        # The node has recorded the report, and nobody hears of it.
        await talk.next("ack", LOST[-1][1]["message_id"])
    async with worker_client.socket(node.base_url, credentials["token"]) as connection:
        steps = {
            "f0000000000000000000000000000025": lambda: limit(1),
            "f0000000000000000000000000000026": lambda: limit(2),
            "f0000000000000000000000000000027": lambda: api.cancel(task_id),
            "f0000000000000000000000000000029": copy,
        }
        assert steps.keys() <= {frame["message_id"] for _, frame in AGAIN}
        await Talk(connection, names).hold(AGAIN, steps)


async def test_a_worker_whose_lease_has_ended_and_a_refused_hello(
    node: Node, api: Api, credentials: dict[str, Any]
) -> None:
    await api.submit(recovery_safety="IDEMPOTENT", retry={"max_attempts": 2, "initial_delay_ms": 1, "max_delay_ms": 1})
    names = Names({QUEUE: api.queue_id, **instance(ZOMBIE)})
    token = credentials["token"]
    hello = worker_frames.Hello.parse(names.real(ZOMBIE[0][1]["body"]))
    async with WorkerClient.open(node.base_url, token, hello, capacity=1) as first:
        attempt = (await first.assignment()).attempt
        await first.start(attempt)
    resumed = next(frame["body"] for _, frame in ZOMBIE if frame["type"] == "worker.resume")
    names.compare(resumed, attempt.to_body())
    await rows(node, "UPDATE attempts SET lease_until = UTC_TIMESTAMP(6) WHERE queue_id = :id", id=api.queue_id)

    async with WorkerClient.open(node.base_url, token, registration(api.queue_id), capacity=1) as second:
        await second.start((await second.assignment()).attempt)
        async with worker_client.socket(node.base_url, token) as connection:
            await Talk(connection, names).hold(ZOMBIE)
    async with worker_client.socket(node.base_url, token) as connection:
        await Talk(connection, names).hold(REFUSED)


async def test_a_workers_own_submission(node: Node, api: Api, credentials: dict[str, Any]) -> None:
    names = Names({QUEUE: api.queue_id, **instance(SUBMITTED)})
    conversation = json.loads(names.text(json.dumps(SUBMITTED)))  # the text of the task also has the queue's id
    steps = {"f0000000000000000000000000000052": lambda: node.until_waiting(kind_of(api.queue_id, TEXT))}
    async with worker_client.socket(node.base_url, credentials["token"]) as connection:
        await Talk(connection, names).hold(conversation, steps)


async def test_a_consumer(node: Node, api: Api, credentials: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    subscription_id = (await api.subscribe()).json()["subscription_id"]
    consumer = CONSUMED[0][1]["body"]["consumer_id"]
    # The third delivery of the page was leased more often before.
    names = Names({QUEUE: api.queue_id, SUBSCRIPTION: subscription_id, consumer: new_id(), "4": "1"})
    token = credentials["token"]
    returned = next(frame["body"]["deliveries"] for _, frame in CONSUMED if frame["type"] == "event.release")
    capacity = next(frame for _, frame in CONSUMED if frame["type"] == "consumer.capacity")

    async def cancel(key: str | None = None) -> None:
        await api.cancel((await api.submit(key)).json()["task"]["task_id"])

    async def two_more() -> None:
        for proof in returned:
            await cancel()
            got = (await talk.next("event.deliver"))["body"]["delivery"]
            names.compare(
                proof, {**{name: got[name] for name in ("delivery_id", "epoch", "lease_secret")}, "started": False}
            )
        # A hello that lists only the first one: the second is leased again, to the same consumer.
        async with events_client.socket(node.base_url, token) as other:
            held = [{name: returned[0][name] for name in ("delivery_id", "epoch")}]
            hello = {**CONSUMED[0][1], "body": {**CONSUMED[0][1]["body"], "held": held}}
            await Talk(other, names).hold([("client", hello)])
            assert json.loads(await other.recv())["type"] == "consumer.welcome"
        # The first connection shows that it is not dead.
        alive = {**names.real(capacity), "message_id": new_id()}
        await connection.send(json.dumps(alive))
        await talk.next("ack", alive["message_id"])
        assert (await talk.next("event.deliver"))["body"]["delivery"]["epoch"] == "2"

    async def defect() -> None:
        async def broken(*_: object) -> None:
            raise RuntimeError("a row's value")

        with monkeypatch.context() as patch:
            patch.setattr("orbit.server.services.events.deliveries.claim", broken)
            node.platform.wake.notify(subscription_key(subscription_id))
            talk.keep(await talk.next("error"))

    async with events_client.socket(node.base_url, token) as connection:
        talk = Talk(connection, names)
        steps = {
            "f0000000000000000000000000000002": lambda: cancel("order-17"),
            "f0000000000000000000000000000004": two_more,
            "f0000000000000000000000000000005": defect,
        }
        assert steps.keys() <= {frame["message_id"] for _, frame in CONSUMED}
        await talk.hold(CONSUMED, steps)
    for conversation in (RECONNECTED, UNKNOWN):
        async with events_client.socket(node.base_url, token) as connection:
            await Talk(connection, names).hold(conversation)
