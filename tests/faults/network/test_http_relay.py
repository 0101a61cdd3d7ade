"""The answer to an HTTP request is lost after the platform has carried it out. Repeating the request changes nothing.

One entry for each operation of the SDK that changes something; a test finds those that are missing.
"""

from __future__ import annotations

import inspect
from dataclasses import dataclass
from itertools import cycle
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

import pytest
from msgspec import Raw

from orbit.protocol.http.tasks import CreateSubscription, EventType, Resolution, ResolveTask
from orbit.protocol.json.values import new_id
from orbit.sdk import OrbitClient, TransportError
from tests.support.platform.clients import saved, subscribe, task
from tests.support.platform.reviews import Floor
from tests.support.platform.rows import rows
from toxiproxy import DropReply, End, FrameRelay

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from pathlib import Path

    from orbit.sdk import SubmitResult
    from tests.support.platform.nodes import Api, Node


@dataclass(frozen=True)
class Scene:
    """A client behind a relay, and one thing of each kind that an operation can change."""

    node: Node
    relay: FrameRelay
    client: OrbitClient
    task_id: str
    reviewed_id: str
    subscription_id: str
    delivery_id: str

    async def footprint(self) -> list[tuple[Any, ...]]:
        """Everything that the operations could do twice in this queue."""
        return await rows(self.node, FOOTPRINT, queue_id=self.client.credentials.queue_id)


FOOTPRINT: Final = """
SELECT (SELECT COUNT(*) FROM tasks WHERE queue_id = q.queue_id),
       (SELECT COUNT(*) FROM events WHERE queue_id = q.queue_id),
       (SELECT COUNT(*) FROM subscriptions WHERE queue_id = q.queue_id),
       (SELECT SUM(enabled) FROM subscriptions WHERE queue_id = q.queue_id),
       (SELECT COUNT(*) FROM deliveries JOIN subscriptions USING (subscription_id) WHERE queue_id = q.queue_id),
       (SELECT SUM(d.attempt_budget) FROM deliveries d JOIN subscriptions USING (subscription_id)
         WHERE queue_id = q.queue_id),
       (SELECT COUNT(*) FROM operations o WHERE o.namespace_id = q.namespace_id)
  FROM queues q WHERE queue_id = :queue_id
"""


@pytest.fixture
async def scene(node: Node, api: Api, credentials: dict[str, Any], tmp_path: Path) -> AsyncIterator[Scene]:
    address = urlsplit(node.base_url)
    content = saved(tmp_path / "credentials.json", credentials)
    async with (
        FrameRelay(str(address.hostname), int(address.port or 0)) as relay,
        OrbitClient(relay.url, content) as client,
    ):
        subscription_id = await subscribe(client, event_types=[EventType.SUBMITTED])
        # Without its worker afterwards, so that nothing else changes the queue.
        async with Floor.open(node.base_url, api) as floor:
            reviewed = await floor.under_review()
        delivery = (await client.list_deliveries(subscription_id)).deliveries[0]
        task_id = (await client.submit_task(new_id(), task(client))).task.task_id
        await client.schedule("daily", "h", 1, every_s=86_400)
        yield Scene(node, relay, client, task_id, reviewed.task.task_id, subscription_id, delivery.delivery_id)


async def all_of_it(results: Awaitable[list[SubmitResult]]) -> list[str]:
    """The ids of the tasks. Raises the first exception among the results."""
    task_ids = []
    for one in await results:
        if isinstance(one, Exception):
            raise one
        task_ids.append(one.task.task_id)
    return task_ids


DECISION: Final = ResolveTask(outcome=Resolution.SUCCEEDED, evidence=Raw(b'"seen"'), result=Raw(b"1"))
OPERATIONS: Final[dict[str, Callable[[Scene, str], Awaitable[Any]]]] = {
    "submit_task": lambda on, key: on.client.submit_task(key, task(on.client)),
    "submit_many": lambda on, key: all_of_it(
        on.client.submit_many([(key, task(on.client)), (f"{key}-2", task(on.client))])
    ),
    "cancel_task": lambda on, _: on.client.cancel_task(on.task_id),
    "resolve_task": lambda on, key: on.client.resolve_task(key, on.reviewed_id, DECISION),
    "retry_task": lambda on, key: on.client.retry_task(key, on.reviewed_id),
    "create_subscription": lambda on, key: on.client.create_subscription(
        key, CreateSubscription(queue_id=on.client.credentials.queue_id, event_types=[EventType.FAILED])
    ),
    "pause_subscription": lambda on, _: on.client.pause_subscription(on.subscription_id),
    "run_schedule": lambda on, key: on.client.run_schedule(key, "daily"),
    "grant": lambda on, key: on.client.grant(key, on.delivery_id, 3),
}
REPEATABLE: Final = {
    "record_events",
    "end_gap",
    "bind_subscription",
    "rebind_subscription",
    "resume_subscription",
    "close_subscription",
    "set_subscription_window",
    "schedule",
    "declare_schedule",
    "pause_schedule",
    "resume_schedule",
    "delete_schedule",
    "pause_queue",
    "resume_queue",
    "set_queue_limits",
    "discard_delivery",
    "retry_failed",
    "remove_tasks",
    "forget_keys",
}
"""These only set a state, so there is nothing to count."""


@pytest.mark.parametrize(("name", "end"), list(zip(OPERATIONS, cycle([End.FIN, End.RST]))))
async def test_an_operation_whose_answer_is_lost_is_carried_out_once(scene: Scene, name: str, end: End) -> None:
    key, before = new_id(), await scene.footprint()
    lost = scene.relay.arm(DropReply("POST", end))
    with pytest.raises(TransportError) as raised:
        await OPERATIONS[name](scene, key)
    assert lost.fired
    assert raised.value.outcome_unknown
    once = await scene.footprint()
    assert once != before

    first = await OPERATIONS[name](scene, key)
    assert await OPERATIONS[name](scene, key) == first
    assert await scene.footprint() == once


async def test_submit_repeats_by_itself_and_gives_one_task(scene: Scene) -> None:
    ((tasks, *_),) = await scene.footprint()
    lost = [scene.relay.arm(DropReply("POST", end)) for end in (End.FIN, End.RST)]
    handle = await scene.client.submit("text.normalize", {"text": "a"})
    assert all(one.fired for one in lost)
    assert handle.created is False
    ((after, *_),) = await scene.footprint()
    assert after == tasks + 1


def test_no_operation_is_missing() -> None:
    reading = ("get_", "list_", "find_", "count_", "read_", "open_", "dial_")
    changing = {
        name
        for name, member in inspect.getmembers(OrbitClient, inspect.iscoroutinefunction)
        if not name.startswith(("_", *reading))
    }
    assert changing == OPERATIONS.keys() | REPEATABLE | {"submit", "close"}
