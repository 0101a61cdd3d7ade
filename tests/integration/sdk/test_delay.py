"""A task that starts later."""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from orbit.sdk import HTTPError, OrbitClient
from tests.support.platform.clients import saved, task
from tests.support.platform.nodes import Api, Node
from tests.support.platform.reviews import Floor
from tests.support.processes.shell import Shell


@pytest.fixture
async def client(node: Node, credentials: dict[str, Any], tmp_path: Path) -> AsyncIterator[OrbitClient]:
    async with OrbitClient(node.base_url, saved(tmp_path / "own.json", credentials)) as one:
        yield one


def between(first: Any, last: Any) -> timedelta:
    return datetime.fromisoformat(last) - datetime.fromisoformat(first)


async def test_a_delay_counts_from_the_first_submission_and_the_timeout_from_its_end(client: OrbitClient) -> None:
    first = await (await client.submit("h", 1, key="k", delay_s=3 * 86_400)).read()
    assert between(first.created_at, first.available_at) == timedelta(days=3)
    assert between(first.available_at, first.deadline_at) == timedelta(hours=1)
    assert await (await client.submit("h", 1, key="k", delay_s=3 * 86_400)).read() == first
    with pytest.raises(HTTPError, match="IDEMPOTENCY_CONFLICT"):
        await client.submit("h", 1, key="k", delay_s=1)


@pytest.mark.parametrize("key", [None, "customer"])
async def test_a_waiting_worker_gets_it_only_when_it_is_due(
    client: OrbitClient, node: Node, api: Api, key: str | None
) -> None:
    async with Floor.open(node.base_url, api, concurrency_keys=True) as floor:
        await client.submit("text.normalize", 1, delay_s=3_600, concurrency_key=key, priority=9)
        soon = await client.submit("text.normalize", 2, delay_s=0.3, concurrency_key=key)
        await floor.assigned(soon.task_id)
        [attempt] = await floor.attempts(soon.task_id)
    assert between((await soon.read()).created_at, attempt["leased_at"]) >= timedelta(seconds=0.3)


async def test_a_past_time_and_a_manual_retry_start_now(client: OrbitClient) -> None:
    past = await (await client.submit("h", 1, not_before=datetime(2001, 1, 1, tzinfo=UTC))).read()
    assert past.available_at == past.created_at
    wanted = task(client, not_before="2034-01-01T08:00:00+08:00", latest_start_at="2034-01-01T00:10:00Z")
    old = (await client.submit_task("old", wanted)).task
    await client.cancel_task(old.task_id)
    new = (await client.retry_task("new", old.task_id)).task
    assert new.available_at == new.created_at
    assert between(new.created_at, new.latest_start_at) == timedelta(minutes=10)


@pytest.mark.parametrize(
    "given",
    [
        {"not_before": "9999-12-31T23:59:59Z"},
        {"not_before": "2030-02-30T00:00:00Z"},
        {"not_before": "2030-01-01T00:00:00Z", "delay_ms": 1},
        {"not_before": "2030-01-01T00:00:00Z", "latest_start_at": "2030-01-01T00:00:00Z"},
    ],
)
async def test_an_impossible_start_is_refused(api: Api, given: dict[str, Any]) -> None:
    answer = await api.submit(**given)
    assert answer.status_code == 400
    assert "not_before" in answer.json()["message"]


async def test_a_line_of_a_file_can_have_its_own_start(
    client: OrbitClient, node: Node, credentials: dict[str, Any], tmp_path: Path
) -> None:
    starts = ('"not_before": null', '"delay_ms": 0', '"not_before": "2034-01-01 08:00+08:00"')
    lines = "".join(f'{{"operation_key": {n}, "payload": 1, {one}}}\n' for n, one in enumerate(starts))
    orbit = Shell(tmp_path, node.base_url, credentials)
    done = await orbit("task", "submit", "h", "--from", "-", "--delay", "2h", stdin=lines)
    usual, now, fixed = [await client.get_task(one["task_id"]) for one in done.lines()]
    assert between(usual.created_at, usual.available_at) == timedelta(hours=2)
    assert (now.available_at, fixed.available_at) == (now.created_at, "2034-01-01T00:00:00Z")


@pytest.mark.long
async def test_a_delay_beyond_the_latest_start_gets_a_warning(
    node: Node, credentials: dict[str, Any], tmp_path: Path
) -> None:
    orbit, tomorrow = Shell(tmp_path, node.base_url, credentials), str(datetime.now(UTC) + timedelta(days=1))
    for delay, warned in (("1h", False), ("3d", True)):
        done = await orbit("task", "submit", "h", "--payload", "1", "--delay", delay, "--latest-start", tomorrow)
        assert (done.code, "--latest-start" in done.err) == (0, warned)
