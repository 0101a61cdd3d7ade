"""`orbit schedule`, and the examples of docs/reference/schedules.md."""

from __future__ import annotations

import ast
import asyncio
import re
import shlex
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from orbit.sdk import HTTPError, OrbitClient, WorkerRunner, sync
from tests.support.checkout import ROOT
from tests.support.platform.clients import saved
from tests.support.platform.nodes import Node
from tests.support.processes.shell import DEADLINE_S, Shell
from tests.support.processes.waiting import eventually


@pytest.fixture
async def client(node: Node, credentials: dict[str, Any], tmp_path: Path) -> AsyncIterator[OrbitClient]:
    async with OrbitClient(node.base_url, saved(tmp_path / "own.json", credentials)) as one:
        yield one


def examples(language: str) -> str:
    return "".join(
        re.findall(f"```{language}\n(.*?)```", (ROOT / "docs/reference/schedules.md").read_text(), re.DOTALL)
    )


async def test_the_commands_of_the_manual(orbit: Shell, client: OrbitClient) -> None:
    said = {}
    for line in examples("sh").splitlines():
        _, *words = shlex.split(line, comments=True)
        said[words[1]] = (await orbit(*words, "--json")).objects()
    assert [one["name"] for one in said["list"]] == ["nightly", "stock"]
    assert len(said["show"][0]["next_times"]) == 5
    assert "payload" not in said["show"][0]
    assert (said["pause"][0]["paused"], said["resume"][0]["paused"]) == (True, False)
    assert said["run"][0]["retry"]["max_attempts"] == 3
    assert [one.name for one in (await client.list_schedules()).schedules] == ["nightly"]


async def test_the_programs_of_the_manual(client: OrbitClient) -> None:
    runner = WorkerRunner()
    code = compile(examples("python"), "schedules.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    await eval(code, {"client": client, "runner": runner})
    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
        working = group.create_task(runner.run(client))
        schedule = await eventually(lambda: client.get_schedule("heartbeat"), lambda one: one.last_task_id)
        task_id = schedule.last_task_id
        result = await client.task(task_id).result()
        working.cancel()
    assert result["schedule"] == "heartbeat"
    assert (await client.get_task(task_id)).key == f"heartbeat@{result['until']}"


async def test_declaring_at_each_start_changes_nothing(client: OrbitClient, node: Node) -> None:
    def start() -> object:
        with sync.OrbitClient(lambda: OrbitClient(node.base_url, client.credentials)) as blocking:
            return blocking.schedule("n", "h", {"b": 2, "a": 1}, every_s=3_600)

    assert await client.schedule("n", "h", {"a": 1, "b": 2}, every_s=3_600) == await asyncio.to_thread(start)
    await client.pause_schedule("n")
    assert await client.get_schedule("n") == await asyncio.to_thread(start)
    with pytest.raises(HTTPError, match="zone"):
        await client.schedule("n", "h", 1, cron="@daily", zone="Mars/Olympus")


@pytest.mark.long
async def test_a_table_has_the_times_of_both_kinds(orbit: Shell, client: OrbitClient) -> None:
    await client.schedule("a", "h", 1, every_s=300)
    await client.schedule("b", "h", 1, cron="30 2 * * *", zone=ZoneInfo("Europe/Berlin"), overlap="skip")
    _, interval, cron = await orbit.in_terminal(80, "schedule", "list")
    assert "300000" in interval
    assert "30 2 * * *" in cron


async def test_update_changes_only_what_is_given(orbit: Shell, client: OrbitClient) -> None:
    async def after(command: str) -> dict[str, Any]:
        [one] = (await orbit("schedule", *command.split(), "--json")).objects()
        return {name: one[name] for name in one.keys() - {"updated_at", "next_at", "next_times"}}

    state = await after(
        "create n h --cron @yearly --zone Asia/Tokyo --catch-up all --catch-up-limit 7 --overlap allow --payload [1.10]"
        " --idempotent --max-attempts 4 --retry-delay 9s --priority 3 --label a=1 --concurrency-key c --delay 1m"
    )
    state |= {"cron": "@monthly", "labels": {"a": "1", "b": "2"}, "retry": state["retry"] | {"max_attempts": 1}}
    assert await after("update n --cron @monthly --label b=2 --max-attempts 1") == state
    for name in ("cron", "zone", "labels", "concurrency_key", "delay_ms"):
        del state[name]
    state |= {"every_ms": 3_600_000, "priority": 0, "recovery_safety": "RECONCILE_ONLY"}
    assert (
        await after("update n --every 1h --priority 0 --delay 0s --no-idempotent --no-labels --no-concurrency-key")
        == state
    )
    assert bytes((await client.get_schedule("n")).task.payload) == b"[1.10]"


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "code", "named"),
    [
        ("create a h", 2, "--every"),
        ("create a h --cron '61 * * * *'", 2, "--cron"),
        ("create a h --cron '0 0 30 2 *'", 2, "--cron"),
        ("create a h --cron ''", 2, "--cron"),
        ("create a h --cron @daily --zone Berlin", 2, "--zone"),
        ("create a h --cron @daily --every 1h", 2, "--every"),
        ("create a h --every 1h --concurrency-key 'a b'", 2, "--concurrency-key"),
        ("create a/b h --every 1h", 2, "NAME"),
        ("create n h --every 2h", 1, "orbit schedule update n"),
        ("update n --zone UTC", 2, "--zone"),
        ("update n", 2, "option"),
        ("update a --every 1h", 1, "NOT_FOUND"),
        ("delete a", 1, "no schedule a"),
    ],
)
async def test_a_mistake_is_named_and_changes_nothing(
    orbit: Shell, client: OrbitClient, command: str, code: int, named: str
) -> None:
    await client.schedule("n", "h", {}, every_s=3_600)
    before = await client.list_schedules()
    done = await orbit("schedule", *shlex.split(command))
    assert (done.code, done.out) == (code, "")
    assert named in done.err
    assert await client.list_schedules() == before
