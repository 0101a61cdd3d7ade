"""A message arrives twice. TCP does not do this, but a faulty proxy can. Nothing may happen twice because of it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

import pytest

from orbit.protocol.http.tasks import EventType
from orbit.sdk import OrbitClient
from tests.support.platform.clients import cancelled, saved, states, subscribe
from tests.support.platform.rows import rows
from tests.support.sdk.consuming import Script, consuming
from tests.support.sdk.consuming import counted as consumed
from tests.support.sdk.runners import counted, quick, running
from toxiproxy import FrameRelay, RepeatFrame

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.platform.nodes import Node

EVENTS: Final = "SELECT event_type FROM events WHERE task_id = :task_id ORDER BY task_version"


@pytest.fixture
async def relay(node: Node) -> AsyncIterator[FrameRelay]:
    address = urlsplit(node.base_url)
    async with FrameRelay(str(address.hostname), int(address.port or 0)) as running:
        yield running


@pytest.fixture
async def behind(relay: FrameRelay, credentials: dict[str, Any], tmp_path: Path) -> AsyncIterator[OrbitClient]:
    async with OrbitClient(relay.url, saved(tmp_path / "credentials.json", credentials)) as client:
        yield client


def repeated(frames: list[tuple[str, str | None]]) -> pytest.MarkDecorator:
    """Parameters: each request of a client, the answer to it, and each push."""
    faults = [
        RepeatFrame("ack", answers=answers) if name == "ack" else RepeatFrame(name, "client" if answers else "server")
        for name, answers in frames
    ]
    return pytest.mark.parametrize("fault", faults, ids=[f"{name} {answers or ''}".strip() for name, answers in frames])


@repeated(
    [
        ("consumer.hello", "request"),
        ("consumer.welcome", None),
        ("consumer.capacity", "request"),
        ("ack", "consumer.capacity"),
        ("event.deliver", None),
        ("event.ack", "request"),
        ("ack", "event.ack"),
    ]
)
async def test_an_event_is_handled_and_acknowledged_once(
    node: Node, relay: FrameRelay, behind: OrbitClient, fault: RepeatFrame
) -> None:
    async with OrbitClient(node.base_url, behind.credentials) as direct:
        subscription_id = await subscribe(direct)
        armed = relay.arm(fault)
        script = Script()
        async with consuming(behind, subscription_id, script) as consumer:
            for _ in range(3):
                await cancelled(direct)
            await consumed(consumer, lambda counts: counts.acknowledged == 3)
        assert armed.fired
        assert [state for state, _ in await states(direct, subscription_id)] == ["ACKED"] * 3
    assert len({call.event.event_id for call in script.calls}) == len(script.calls) == 3


@repeated(
    [
        ("worker.hello", "request"),
        ("worker.welcome", None),
        ("worker.capacity", "request"),
        ("ack", "worker.capacity"),
        ("task.assign", None),
        ("task.start", "request"),
        ("ack", "task.start"),
        ("task.finish", "request"),
        ("ack", "task.finish"),
    ]
)
async def test_a_task_is_run_and_finished_once(
    node: Node, relay: FrameRelay, behind: OrbitClient, fault: RepeatFrame
) -> None:
    calls: list[Any] = []
    runner = quick()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def normalize(payload: Any) -> int:
        calls.append(payload)
        return len(calls)

    async with OrbitClient(node.base_url, behind.credentials) as direct:
        armed = relay.arm(fault)
        async with running(runner, behind, alone=False):
            handles = [await direct.submit("text.normalize", number) for number in range(3)]
            await counted(runner, lambda counts: counts.confirmed == 3)
        assert armed.fired
        assert sorted(calls) == [0, 1, 2]
        for handle in handles:
            events = [event for (event,) in await rows(node, EVENTS, task_id=handle.task_id)]
            assert events.count(EventType.STARTED) == events.count(EventType.SUCCEEDED) == 1, events
