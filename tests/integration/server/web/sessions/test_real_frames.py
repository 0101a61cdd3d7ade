"""What the SDK and a real platform say to each other is what the published schemas describe, in both directions."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest

from orbit.protocol.events import frames as event_frames
from orbit.protocol.http.tasks import EventType, RetryPolicy, to_json
from orbit.protocol.json.values import new_id
from orbit.protocol.session.frame import ACK, ERROR
from orbit.protocol.worker import frames as worker_frames
from orbit.protocol.worker.submission import Submit
from orbit.sdk import (
    Delivery,
    EventConsumer,
    Finish,
    OrbitClient,
    Outcome,
    WorkerError,
    new_worker_message_id,
    new_worker_registration,
)
from orbit.sdk.events import connection, renewing
from orbit.sdk.session.channel import Channel
from orbit.sdk.worker.connection import recall_through, submit_through
from tests.support.contract.published import check_frame
from tests.support.platform.clients import saved, subscribe, task
from tests.support.sdk.working import WAIT_S, failure, working
from tests.support.wire.tls import Authority, tls_front
from tests.support.wire.worker_client import TEXT

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.platform.nodes import Node

pytestmark = pytest.mark.lowest


class Passing:
    """The frames that passed through the SDK's channels, each checked as it passes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.subprotocol = worker_frames.SUBPROTOCOL
        self.types: list[tuple[str, str]] = []
        send, receive = Channel.send, Channel.receive

        async def checked_send(channel: Channel, data: bytes) -> None:
            self._check("client", data)
            await send(channel, data)

        async def checked_receive(channel: Channel) -> bytes:
            data = await receive(channel)
            self._check("server", data)
            return data

        monkeypatch.setattr(Channel, "send", checked_send)
        monkeypatch.setattr(Channel, "receive", checked_receive)

    def _check(self, sender: Any, data: bytes) -> None:
        check_frame(self.subprotocol, sender, data)
        self.types.append((sender, json.loads(data)["type"]))


@pytest.fixture
def passing(monkeypatch: pytest.MonkeyPatch) -> Passing:
    return Passing(monkeypatch)


@pytest.fixture(params=["ws", "wss"])
async def client(
    request: pytest.FixtureRequest, node: Node, credentials: dict[str, Any], tmp_path: Path
) -> AsyncIterator[OrbitClient]:
    """At the node itself, and behind something that speaks TLS for it."""
    saved_credentials = saved(tmp_path / "credentials.json", credentials)
    if request.param == "ws":
        async with OrbitClient(node.base_url, saved_credentials) as opened:
            yield opened
        return
    authority, port = Authority(tmp_path), urlsplit(node.base_url).port
    assert port is not None
    async with (
        tls_front(port, authority) as url,
        OrbitClient(url, saved_credentials, tls=authority.trusted()) as opened,
    ):
        yield opened


async def test_a_workers_frames(client: OrbitClient, passing: Passing) -> None:
    policy = RetryPolicy(max_attempts=2, initial_delay_ms=1, max_delay_ms=1)
    await client.submit_task(new_id(), task(client, retry=policy, priority=9, concurrency_key="customer:42"))
    registration = new_worker_registration(
        client.credentials.queue_id, 4, [TEXT], cancellation_notifications=True, concurrency_keys=True
    )
    async with working(client, registration) as connection:
        for outcome in (Outcome.FAILED, Outcome.SUCCEEDED):
            assignment = await asyncio.wait_for(connection.next_assignment(), WAIT_S)
            attempt = assignment.attempt
            assert assignment.task.concurrency_key == "customer:42"
            await connection.resume(new_worker_message_id(), attempt)
            await connection.start(new_worker_message_id(), attempt)
            await connection.renew(new_worker_message_id(), attempt)
            failed = outcome is Outcome.FAILED
            report = Finish(
                attempt=attempt,
                outcome=outcome,
                result='{"n":18446744073709551617.10}',
                error_code="TEMPORARY_REJECTION" if failed else None,
                retryable=failed,
            )
            await connection.finish(new_worker_message_id(), report)
        await failure(connection.start(new_worker_message_id(), attempt), WorkerError)
        await connection.finish(
            new_worker_message_id(), Finish(attempt=attempt, outcome=Outcome.UNKNOWN, error_code="X")
        )
        submit_id = new_worker_message_id()
        await submit_through(connection, submit_id, Submit(operation_key="own", task=to_json(task(client)).decode()))
        await recall_through(connection, new_worker_message_id(), submit_id)
    vocabulary = worker_frames.VOCABULARY
    assert set(passing.types) == {
        ("client", vocabulary.hello),
        *(("client", name) for name in vocabulary.requests),
        *(("server", name) for name in (vocabulary.welcome, ACK, ERROR, "task.assign")),
    }


async def test_a_consumers_frames(client: OrbitClient, passing: Passing, monkeypatch: pytest.MonkeyPatch) -> None:
    passing.subprotocol = event_frames.SUBPROTOCOL
    # Renew at once, and not after 10 s.
    monkeypatch.setattr(connection, "RENEWED_AFTER_SHARE", 0.0)
    monkeypatch.setattr(renewing, "LOOKS", 3_000)
    subscription_id = await subscribe(client, event_types=[EventType.CANCELLED, EventType.SUBMITTED])
    accepted = await client.submit_task(new_id(), task(client))
    await client.cancel_task(accepted.task.task_id)
    seen: list[str] = []

    async def handler(delivery: Delivery) -> None:
        seen.append(delivery.event.event_type)
        while ("client", "event.renew") not in passing.types:
            await asyncio.sleep(0.01)
        if delivery.event.event_type == EventType.SUBMITTED:
            raise ValueError("not acknowledged")

    consumer = EventConsumer(client, subscription_id, handler)
    running = asyncio.create_task(consumer.run())
    async with asyncio.timeout(WAIT_S):
        while (consumer.counts.acknowledged, consumer.counts.failed) != (1, 1):
            await asyncio.sleep(0.01)
        await consumer.stop(drain_s=WAIT_S)
        await running
    assert sorted(seen) == [EventType.CANCELLED, EventType.SUBMITTED]
    vocabulary = event_frames.VOCABULARY
    assert set(passing.types) == {
        ("client", vocabulary.hello),
        *(("client", name) for name in vocabulary.requests),
        *(("server", name) for name in (vocabulary.welcome, ACK, *vocabulary.pushes)),
    }
