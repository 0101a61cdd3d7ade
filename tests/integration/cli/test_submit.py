"""`orbit task submit` with all that a task can have, and the commands that wait for its end."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
from typing import TYPE_CHECKING

import pytest

from orbit.protocol.worker.attempt import Outcome
from tests.support.platform.reviews import Floor
from tests.support.processes.shell import DEADLINE_S, Shell
from tests.support.wire.worker_client import report

if TYPE_CHECKING:
    from asyncio.subprocess import Process
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.platform.nodes import Api, Node


@pytest.fixture
async def floor(node: Node, api: Api) -> AsyncIterator[Floor]:
    """A queue and one worker."""
    async with Floor.open(node.base_url, api) as one:
        yield one


async def ended(process: Process) -> tuple[int | None, list[str], str]:
    """Wait for the end of a command: exit code, lines of stdout, stderr."""
    async with asyncio.timeout(DEADLINE_S):
        out, err = await process.communicate()
    return process.returncode, out.decode().splitlines(), err.decode()


async def test_every_option_reaches_the_platform(orbit: Shell, api: Api, tmp_path: Path) -> None:
    options = (
        *("--idempotent", "--max-attempts", "5", "--retry-delay", "2s", "--max-retry-delay", "1m30s"),
        *("--attempt-timeout", "500ms", "--timeout", "7d", "--latest-start", "2030-01-31T16:00:00+08:00"),
        *("--priority", "7", "--concurrency-key", "customer-3"),
    )
    lines = tmp_path / "tasks.jsonl"
    lines.write_text('{"operation_key": "a", "payload": 1, "priority": 1, "retry": {"max_attempts": 2}}\n')

    [one] = (await orbit("task", "submit", "h", "--payload", "1", *options, "--json")).objects()
    [of_file] = (await orbit("task", "submit", "h", "--from", str(lines), *options, "--json")).objects()

    expected = {
        "recovery_safety": "IDEMPOTENT",
        "retry": {"max_attempts": 5, "initial_delay_ms": 2_000, "max_delay_ms": 90_000, "attempt_timeout_ms": 500},
        "task_timeout_ms": 604_800_000,
        "latest_start_at": "2030-01-31T08:00:00Z",
        "priority": 7,
        "concurrency_key": "customer-3",
    }
    assert {name: one[name] for name in expected} == expected
    other = (await api.http.get(f"/v1/tasks/{of_file['task_id']}")).json()
    # A line replaces single values, also inside `retry`.
    expected |= {"priority": 1, "retry": {**one["retry"], "max_attempts": 2}}
    assert {name: other[name] for name in expected} == expected


async def test_a_key_with_other_content_gets_advice_that_leads_to_its_task(orbit: Shell) -> None:
    command = ("task", "submit", "h", "--key=-it's", "--payload")
    [first] = (await orbit(*command, "1")).lines()

    refused = await orbit(*command, "2")

    assert (refused.code, refused.out) == (1, "")
    assert "another --key" in refused.err
    show, retry = map(shlex.split, re.findall(r"`orbit (.*?)`", refused.err))
    assert (await orbit(*show)).lines()[0]["task_id"] == first["task_id"]
    await orbit("task", "cancel", first["task_id"])
    assert (await orbit(*(word.replace("TASK_ID", first["task_id"]) for word in retry))).code == 0


@pytest.mark.parametrize(("outcome", "code", "state"), [("SUCCEEDED", 0, "SUCCEEDED"), ("UNKNOWN", 1, "NEEDS_REVIEW")])
async def test_submit_waits_for_the_end_and_its_exit_code_says_whether_it_was_a_success(
    orbit: Shell, floor: Floor, outcome: str, code: int, state: str
) -> None:
    command = ("task", "submit", "text.normalize", "--payload", "1", "--wait", "--show-result", "--json")
    async with orbit.open(*command) as process:
        assignment = await floor.worker.assignment()
        await floor.worker.start(assignment.attempt)
        given = {"result": '{"n":1.10}'} if code == 0 else {}
        await floor.worker.finish(report(assignment.attempt, Outcome(outcome), **given))
        status, out, err = await ended(process)

    assert status == code
    task = json.loads(out[0])
    assert (task["task_id"], task["state"]) == (assignment.task.task_id, state)
    assert ("result" in task) is (code == 0)
    assert f"submitted {assignment.task.task_id}; waiting" in err
    assert ("error: the task is NEEDS_REVIEW" in err) is (code == 1)


async def test_watch_prints_every_event_once_and_ends_with_the_task(orbit: Shell, floor: Floor) -> None:
    one = await floor.leased()
    async with orbit.open("task", "watch", one.task.task_id, "--json") as process:
        assert process.stdout is not None
        async with asyncio.timeout(DEADLINE_S):
            first = [json.loads(await process.stdout.readline()) for _ in range(2)]
            # The watch is running, and sees what happens from now on.
            await floor.worker.start(one.attempt)
            first.append(json.loads(await process.stdout.readline()))
        await floor.worker.finish(report(one.attempt))
        status, out, err = await ended(process)

    events = [*first, *map(json.loads, out)]
    assert [(event["task_version"], event["state"]) for event in events] == [
        ("1", "WAITING"),
        ("2", "LEASED"),
        ("3", "RUNNING"),
        ("4", "SUCCEEDED"),
    ]
    assert (status, err) == (0, "")
    *_, last = (await orbit("task", "watch", one.task.task_id)).lines()
    assert set(last) == {"task_version", "event_type", "state", "occurred_at", "attempt_id"}
    unknown = await orbit("task", "watch", "f" * 32)
    assert (unknown.code, unknown.out) == (1, "")
    [error] = unknown.err.splitlines()
    assert "NOT_FOUND" in error
