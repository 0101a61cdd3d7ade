"""A runner on a real platform: MySQL, HTTP, WebSocket."""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections import Counter
from datetime import datetime
from typing import TYPE_CHECKING, Any

import pytest
from msgspec import UNSET, Raw

from orbit.protocol.http.history import AttemptRecord
from orbit.protocol.http.tasks import QueueLimits, RecoverySafety, RetryPolicy, Task, TaskState
from orbit.protocol.json.values import Secret, new_id
from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.sdk import Credentials, OrbitClient, TaskContext, WorkerCancelled, WorkerFailure
from orbit.sdk.runner.service import worker_of
from tests.support.platform.clients import task
from tests.support.platform.rows import rows
from tests.support.processes.everything import everything_logged
from tests.support.processes.waiting import eventually, until
from tests.support.sdk.runners import counted, quick, running
from tests.support.suspension import let_pass

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.support.platform.nodes import Node

WAIT_S = 30.0
SECRET = "hunter2-4711"


@pytest.fixture
async def client(node: Node, credentials: dict[str, Any]) -> AsyncIterator[OrbitClient]:
    given = Credentials(queue_id=credentials["queue_id"], token=Secret(credentials["token"]))
    async with OrbitClient(node.base_url, given) as opened:
        yield opened


async def submit(client: OrbitClient, payload: bytes = b"{}", **given: Any) -> str:
    return (await client.submit_task(new_id(), task(client, payload=Raw(payload), **given))).task.task_id


async def state(client: OrbitClient, task_id: str, *wanted: TaskState) -> Task:
    """Wait until the task is in one of these states."""
    return await eventually(lambda: client.get_task(task_id), lambda found: found.state in wanted)


def on_the_wall_clock(moment: float) -> float:
    """Convert a time of `time.monotonic()`. A pause between the two readings can only make it earlier."""
    return time.time() - time.monotonic() + moment


async def attempts(client: OrbitClient, task_id: str) -> list[AttemptRecord]:
    return (await client.list_attempts(task_id)).attempts


async def test_a_sync_handler_that_blocks_for_three_leases_keeps_its_lease(
    node: Node, client: OrbitClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    runner, go_on = quick(), threading.Event()
    runner.handler("text.normalize", version="v1", payload_version="v1")(lambda _: go_on.wait(4 * WAIT_S))
    aged = "UPDATE attempts SET lease_until = lease_until - INTERVAL 15 SECOND WHERE task_id = :id"

    async with running(runner, client):
        task_id = await submit(client)
        await counted(runner, lambda counts: counts.running == 1)
        (live,) = worker_of(runner)._attempts.known()
        for _ in range(6):
            await rows(node, aged, id=task_id)
            await let_pass(monkeypatch, 15)
            await until(lambda: live.deadline > lease_clock.now() + 15)
        go_on.set()
        found = await state(client, task_id, TaskState.SUCCEEDED, TaskState.NEEDS_REVIEW)
        assert (found.state, found.attempt_count) == (TaskState.SUCCEEDED, 1)
    assert runner.counts.evidence_only == 0


async def test_sixty_tasks_at_once_are_taken_without_a_lost_connection(client: OrbitClient) -> None:
    runner = quick(concurrency=60)
    calls: Counter[str] = Counter()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def handler(payload: Any, context: TaskContext) -> None:
        calls[context.attempt_id] += 1

    await asyncio.gather(*(submit(client) for _ in range(60)))
    async with running(runner, client):
        await counted(runner, lambda counts: counts.confirmed == 60)
    assert set(calls.values()) == {1}
    assert runner.counts.reconnects == 0


async def test_a_retry_is_the_platforms_and_its_history_says_why(client: OrbitClient) -> None:
    runner = quick()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    def handler(payload: Any, context: TaskContext) -> dict[str, int]:
        if context.attempt_number == 1:
            raise WorkerFailure("TEMPORARY_REJECTION", retryable=True, details={"reason_ref": "x"})
        return {"attempt": context.attempt_number}

    async with running(runner, client):
        task_id = await submit(client, retry=RetryPolicy(max_attempts=3, initial_delay_ms=50, max_delay_ms=100))
        found = await state(client, task_id, TaskState.SUCCEEDED)
        first, second = await attempts(client, task_id)
        assert isinstance(found.result, Raw)
        assert bytes(found.result) == b'{"attempt":2}'
    assert (first.outcome, first.error_code, first.retryable) == ("FAILED", "TEMPORARY_REJECTION", True)
    assert (first.decision, second.outcome) == ("RETRYABLE_FAILURE", "SUCCEEDED")
    assert first.concurrency_token is UNSET


async def test_the_reason_of_an_unknown_is_kept_with_the_attempt(client: OrbitClient) -> None:
    runner = quick()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def handler(payload: Any) -> None:
        raise SystemExit(SECRET)

    async with running(runner, client):
        task_id = await submit(client)
        found = await state(client, task_id, TaskState.NEEDS_REVIEW)
        (attempt,) = await attempts(client, task_id)
        assert found.error_code == "HANDLER_EXITED"
        assert isinstance(attempt.result, Raw)
        said = json.loads(bytes(attempt.result))
        assert said.pop("line").startswith("tests/integration/sdk/runner/test_platform.py:")
        assert said == {"exception": "SystemExit", "reason": "the handler asked for the process's end"}


async def test_a_running_task_is_cancelled_by_the_handlers_word(client: OrbitClient) -> None:
    runner = quick()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def handler(payload: dict[str, bool]) -> None:
        try:
            await asyncio.sleep(WAIT_S)
        except asyncio.CancelledError:
            if payload["knows"]:
                raise WorkerCancelled("ROLLED_BACK") from None
            raise

    async with running(runner, client):
        knows = await submit(client, b'{"knows":true}')
        passes = await submit(client, b'{"knows":false}', recovery_safety=RecoverySafety.IDEMPOTENT)
        await counted(runner, lambda counts: counts.calling == 2)
        await client.cancel_task(knows)
        await client.cancel_task(passes)
        assert (await state(client, knows, TaskState.CANCELLED)).error_code == "ROLLED_BACK"
        assert (await state(client, passes, TaskState.NEEDS_REVIEW)).error_code == "CANCELLED_UNCONFIRMED"


async def test_a_limited_queue_starts_no_more_than_it_may_and_calls_nothing_before(client: OrbitClient) -> None:
    runner = quick(concurrency=4)
    calls: Counter[str] = Counter()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def handler(payload: Any, context: TaskContext) -> None:
        calls[context.attempt_id] += 1

    limits = QueueLimits(start_limit=2, start_window_ms=1_000)
    await client.set_queue_limits(client.credentials.queue_id, limits)
    task_ids = [await submit(client) for _ in range(6)]
    async with running(runner, client):
        for task_id in task_ids:
            await state(client, task_id, TaskState.SUCCEEDED)
        starts = Counter([(await attempts(client, one))[0].started_at for one in task_ids])
    windows: Counter[Any] = Counter()
    for started_at, number in starts.items():
        assert isinstance(started_at, str)
        windows[started_at[:19]] += number
    assert max(windows.values()) <= 2
    assert set(calls.values()) == {1}


async def test_a_handlers_time_ends_a_margin_before_the_timeout_in_the_database(
    client: OrbitClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    runner = quick()
    deadlines: list[float] = []

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def handler(payload: Any, context: TaskContext) -> None:
        deadlines.append(on_the_wall_clock(context.deadline))
        await asyncio.Event().wait()

    task_id = await submit(client, retry=RetryPolicy(attempt_timeout_ms=25_000))
    async with running(runner, client):
        await until(lambda: deadlines != [])
        await let_pass(monkeypatch, 25 - Limits().local_margin_s)
        assert runner.counts.running == 0
        await state(client, task_id, TaskState.NEEDS_REVIEW)
    (attempt,) = await attempts(client, task_id)
    assert deadlines[0] <= datetime.fromisoformat(attempt.timeout_at).timestamp() - Limits().local_margin_s
    assert attempt.error_code == "EXECUTION_DEADLINE"


async def test_a_handlers_time_ends_with_its_tasks_deadline(client: OrbitClient) -> None:
    runner = quick()
    deadlines: list[float] = []

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    def handler(payload: Any, context: TaskContext) -> None:
        deadlines.append(on_the_wall_clock(context.deadline))

    task_id = await submit(client, retry=RetryPolicy(attempt_timeout_ms=3_600_000), task_timeout_ms=600_000)
    async with running(runner, client):
        task = await state(client, task_id, TaskState.SUCCEEDED)
    over = datetime.fromisoformat(task.deadline_at).timestamp()
    # It may be earlier by what the start took, and is never later.
    assert over - 60 < deadlines[0] <= over - Limits().local_margin_s


async def test_nothing_secret_is_logged_or_shown_at_any_level(client: OrbitClient) -> None:
    runner = quick()
    secrets: set[str] = set()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    def handler(payload: dict[str, str], context: TaskContext) -> dict[str, str]:
        assert worker_of(runner)._attempts is not None
        for live in worker_of(runner)._attempts.known():
            secrets.add(live.attempt.lease_secret.reveal())
        if payload["how"] == "raise":
            raise ValueError(payload["text"])
        if payload["how"] == "fail":
            raise WorkerFailure("BROKEN", details=payload)
        return payload

    with everything_logged() as logged:
        async with running(runner, client):
            secrets.add(client.credentials.token.reveal())
            for how in ("raise", "fail", "return"):
                task_id = await submit(client, f'{{"how":"{how}","text":"{SECRET}"}}'.encode())
                await state(client, task_id, TaskState.SUCCEEDED, TaskState.FAILED, TaskState.NEEDS_REVIEW)
            shown = repr(
                [runner, runner.counts, runner.health, worker_of(runner)._attempts, *runner._registry.handlers.values()]
            )
    assert len(secrets) == 4
    text = "\n".join(logged.lines) + shown
    assert "handler text.normalize@v1" in text
    for secret in (SECRET, *secrets):
        assert secret not in text
