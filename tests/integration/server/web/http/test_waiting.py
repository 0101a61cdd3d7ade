"""GET /v1/tasks/{task_id}?wait_s=…: the answer comes when the task is over."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.server.services.credentials import revoke
from orbit.server.services.tasks import read
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.processes.waiting import until

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Node

WAIT_S = 30.0


async def waiting(api: Api, task_id: str, wait_s: int = 20) -> dict[str, Any]:
    """Read a task with this wait."""
    answer = await api.http.get(f"/v1/tasks/{task_id}", params={"wait_s": wait_s})
    assert answer.status_code == 200, answer.text
    task: dict[str, Any] = answer.json()
    return task


async def watched(node: Node, task_id: str) -> None:
    """Wait until a request waits for this task."""
    await until(lambda: f"task:{task_id}" in node.platform.wake._watches)


async def test_the_answer_comes_at_once_when_this_node_ends_the_task(
    platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    # This node never looks again by itself within the wait.
    async with (
        running_node(platform_dsn, limits=Limits(node_poll_s=3_600)) as node,
        Api(node.base_url, credentials) as api,
    ):
        task_id = (await api.submit()).json()["task"]["task_id"]
        reading = asyncio.create_task(waiting(api, task_id))
        await watched(node, task_id)
        assert not reading.done()
        await api.cancel(task_id)

        task = await asyncio.wait_for(reading, WAIT_S)

    assert task["state"] == "CANCELLED"
    assert task["payload"] == {"text": "  a  "}


async def test_the_end_on_another_node_is_noticed(platform_dsn: DSN, node: Node, credentials: dict[str, Any]) -> None:
    async with (
        running_node(platform_dsn) as other,
        Api(other.base_url, credentials) as there,
        Api(node.base_url, credentials) as here,
    ):
        task_id = (await here.submit()).json()["task"]["task_id"]
        reading = asyncio.create_task(waiting(there, task_id))
        await watched(other, task_id)
        await here.cancel(task_id)

        assert (await asyncio.wait_for(reading, WAIT_S))["state"] == "CANCELLED"


async def test_after_its_time_the_answer_is_the_current_state(api: Api) -> None:
    task_id = (await api.submit()).json()["task"]["task_id"]

    assert (await waiting(api, task_id, 1))["state"] == "WAITING"


async def test_a_node_that_drains_does_not_wait(platform_dsn: DSN, credentials: dict[str, Any]) -> None:
    async with running_node(platform_dsn) as node, Api(node.base_url, credentials) as api:
        task_id = (await api.submit()).json()["task"]["task_id"]
        reading = asyncio.create_task(waiting(api, task_id))
        await watched(node, task_id)
        node.platform.draining.set()

        assert (await asyncio.wait_for(reading, WAIT_S))["state"] == "WAITING"


@pytest.mark.parametrize("wait_s", ["0", "21", "-1", "1.5", "", "01", "1s"])
async def test_other_waits_are_refused(api: Api, wait_s: str) -> None:
    task_id = (await api.submit()).json()["task"]["task_id"]

    answer = await api.http.get(f"/v1/tasks/{task_id}", params={"wait_s": wait_s})

    assert answer.status_code == 400
    assert "wait_s" in answer.json()["message"]


async def test_nobody_waits_for_a_task_of_others(node: Node, api: Api, platform_dsn: DSN) -> None:
    task_id = (await api.submit()).json()["task"]["task_id"]
    async with Api(node.base_url, await fresh_credentials(platform_dsn)) as stranger:
        answer = await stranger.http.get(f"/v1/tasks/{task_id}", params={"wait_s": "20"})

    assert answer.status_code in {403, 404}


@pytest.mark.parametrize("ends", [True, False], ids=["the task ends", "the task goes on"])
async def test_a_token_that_is_revoked_during_the_wait_gets_401(
    platform_dsn: DSN, monkeypatch: pytest.MonkeyPatch, *, ends: bool
) -> None:
    looked, get_outline = asyncio.Event(), read.get_outline

    async def noting(*given: Any) -> Any:
        outline = await get_outline(*given)
        looked.set()
        return outline

    monkeypatch.setattr(read, "get_outline", noting)
    names = {"application": new_id(), "namespace": new_id()}
    kept, lost = [await fresh_credentials(platform_dsn, **names) for _ in range(2)]
    async with (
        running_node(platform_dsn, limits=Limits(node_poll_s=3_600 if ends else 0.05)) as node,
        Api(node.base_url, kept) as owner,
        Api(node.base_url, lost) as api,
    ):
        task_id = (await owner.submit()).json()["task"]["task_id"]
        reading = asyncio.create_task(api.http.get(f"/v1/tasks/{task_id}?wait_s=20"))
        await until(looked.is_set)
        await node.platform.pool.run(lambda tx: revoke(tx, lost["credential_id"]), budget_s=WAIT_S)
        if ends:
            (await owner.cancel(task_id)).raise_for_status()
        answer = await asyncio.wait_for(reading, 10)

    assert (answer.status_code, answer.json().get("code")) == (401, "UNAUTHENTICATED")
