"""Tasks that share a request, on a real platform: each call returns what it would have returned alone."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest
from msgspec import UNSET, Raw

from orbit.protocol.json.values import new_id
from orbit.sdk import HTTPError, OrbitClient, RecoverySafety, RetryPolicy, TaskSubmitted
from tests.support.platform.clients import saved, task
from tests.support.platform.rows import rows

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.platform.nodes import Node

pytestmark = pytest.mark.lowest


@pytest.fixture
async def client(node: Node, credentials: dict[str, Any], tmp_path: Path) -> AsyncIterator[OrbitClient]:
    async with OrbitClient(node.base_url, saved(tmp_path / "credentials.json", credentials)) as one:
        yield one


async def test_a_shared_request_returns_the_same_as_a_single_one(client: OrbitClient) -> None:
    tasks = [
        task(client),
        task(client, payload=Raw(b' {"b": [1e2, 1.10], "a": "\\u00e9"} ')),
        task(client, recovery_safety=RecoverySafety.IDEMPOTENT, retry=RetryPolicy(max_attempts=3), priority=7),
        task(client, latest_start_at="2030-02-28T23:59:59.120000Z", concurrency_key="customer/17"),
    ]
    keys = [new_id() for _ in tasks]

    accepted = await asyncio.gather(*map(client.submit_task, keys, tasks))
    read = await asyncio.gather(*(client.get_task(one.task.task_id) for one in accepted))
    alone = [await client.submit_task(key, one) for key, one in zip(keys, tasks, strict=True)]

    assert [one.created for one in (*accepted, *alone)] == [True] * 4 + [False] * 4
    assert [one.task for one in accepted] == read == [one.task for one in alone]


async def test_a_task_that_was_submitted_before_comes_with_its_result(client: OrbitClient, node: Node) -> None:
    keys = [new_id() for _ in range(5)]
    before = await asyncio.gather(*(client.submit_task(key, task(client)) for key in keys))
    await rows(
        node,
        "UPDATE tasks SET state = 'SUCCEEDED', result = '[1]' WHERE queue_id = :id",
        id=client.credentials.queue_id,
    )

    again = await asyncio.gather(*(client.submit_task(key, task(client)) for key in keys))

    assert [one.task.task_id for one in again] == [one.task.task_id for one in before]
    assert [one.task.result for one in again] == [Raw(b"[1]")] * 5


async def test_a_refused_call_does_not_affect_those_in_its_request(client: OrbitClient) -> None:
    calls = [
        client.submit_task(new_id(), task(client, payload=Raw(payload)))
        for payload in (b"1", b"2", b'{"a":1,"a":2}', b"[", b"5")
    ]
    results = await asyncio.gather(*calls, client.get_task(new_id()), return_exceptions=True)

    assert [isinstance(one, HTTPError) for one in results] == [False, False, True, True, False, True]
    assert [one.code for one in results if isinstance(one, HTTPError)] == ["INVALID_ARGUMENT"] * 2 + ["NOT_FOUND"]


async def test_many_tasks_have_a_result_each_and_can_be_submitted_again(client: OrbitClient) -> None:
    tasks = [(f"order-{number}", task(client, payload=Raw(str(number).encode()))) for number in range(600)]
    tasks[550] = ("order-7", task(client))

    first = await client.submit_many(tasks)
    again = await client.submit_many(tasks)

    refused = first.pop(550)
    assert isinstance(refused, HTTPError)
    assert refused.code == "IDEMPOTENCY_CONFLICT"
    assert "order-7" in str(refused)
    assert "order-7" not in str(refused.message), "the outbox groups its refusals by this text"
    again.pop(550)
    assert [one.created for one in first if isinstance(one, TaskSubmitted)] == [True] * 599
    assert [one.created for one in again if isinstance(one, TaskSubmitted)] == [False] * 599
    assert [getattr(one, "task", UNSET) for one in again] == [getattr(one, "task", UNSET) for one in first]
