"""A worker that is stopped past its lease and comes back, and workers whose wall clock is a day off: real processes."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.http.tasks import RecoverySafety, RetryPolicy
from orbit.protocol.json.values import new_id
from orbit.sdk import (
    Attempt,
    Disposition,
    Finish,
    OrbitClient,
    Outcome,
    WorkerConnection,
    WorkerResult,
    new_worker_message_id,
    new_worker_registration,
)
from tests.support.checkout import ROOT
from tests.support.platform.clients import saved, subscribe, task
from tests.support.platform.rows import rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import receiver_database
from tests.support.receiver.fixtures.process import ReceiverProcess, message, outcome, receiver_variables
from tests.support.sdk.working import working
from tests.support.wire.worker_client import TEXT

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from typing import Self

    from tests.support.database.servers import ReceiverDSNs
    from tests.support.platform.nodes import Node

WAIT_S = 20.0
DAY_S = 86_400.0
RESULT_EVENTS = ["task.succeeded", "task.failed", "task.cancelled", "task.needs_review"]
WORKER = """
import runpy, signal
from orbit.runtime import lease_clock

def woke_up(*_, before=lease_clock._boottime):
    lease_clock._boottime = lambda: before() + 60

signal.signal(signal.SIGCONT, woke_up)
runpy.run_module("tests.support.sdk.worker_process", run_name="__main__")
"""
"""A worker for which a stop has lasted longer than its lease, so that no test waits for that."""


class WorkerProcess:
    """One `tests.support.sdk.worker_process`; leaving the context kills what is still there."""

    def __init__(self, variables: dict[str, str], result: str, *, clock_off_s: float = 0.0) -> None:
        self._variables = {**variables, "WORKER_CLOCK_OFF_S": str(clock_off_s)}
        self._result = result
        # A wall clock must be shifted before anything is imported.
        self._program = ("-m", "tests.support.sdk.worker_process") if clock_off_s else ("-c", WORKER)
        self._process: asyncio.subprocess.Process | None = None

    async def __aenter__(self) -> Self:
        self._process = await asyncio.create_subprocess_exec(
            *(sys.executable, *self._program, self._result),
            cwd=ROOT,
            env={"PATH": os.environ["PATH"], **self._variables},
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._process is not None
        with suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()

    async def said(self, what: str) -> dict[str, Any]:
        """The next line, which must be this one."""
        assert self._process is not None
        assert self._process.stdout is not None
        async with asyncio.timeout(WAIT_S):
            line: dict[str, Any] = json.loads(await self._process.stdout.readline())
        assert line["said"] == what, line
        return line

    async def go_on(self) -> None:
        """Let it report."""
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(b"\n")
        await self._process.stdin.drain()

    def send(self, which: signal.Signals) -> None:
        """Send a signal."""
        assert self._process is not None
        self._process.send_signal(which)


@dataclass(frozen=True)
class Place:
    """A node, a client, and the environment of a worker process."""

    node: Node
    client: OrbitClient
    credentials: dict[str, Any]
    variables: dict[str, str]

    async def end_lease(self, attempt_id: str) -> None:
        """Let an attempt's lease be over, and wait until the platform has ended the attempt."""
        await rows(self.node, LAPSE, attempt_id=attempt_id)
        await eventually(
            lambda: rows(self.node, STATE, attempt_id=attempt_id), lambda found: found == [("ENDED", "LEASE_EXPIRED")]
        )


LAPSE = "UPDATE attempts SET lease_until = UTC_TIMESTAMP(6) WHERE attempt_id = :attempt_id"
STATE = "SELECT state, outcome FROM attempts WHERE attempt_id = :attempt_id"
EVENTS = "SELECT event_type FROM events WHERE task_id = :task_id ORDER BY task_version"


@pytest.fixture
async def place(node: Node, credentials: dict[str, Any], tmp_path: Path) -> AsyncIterator[Place]:
    path = tmp_path / "worker.json"
    async with OrbitClient(node.base_url, saved(path, credentials)) as client:
        yield Place(node, client, credentials, {"ORBIT_URL": node.base_url, "ORBIT_CREDENTIALS_FILE": str(path)})


@pytest.mark.parametrize(
    "first", ["the zombie reports first", pytest.param("the zombie reports last", marks=pytest.mark.long)]
)
async def test_a_zombies_report_is_evidence_and_the_other_workers_counts(
    place: Place, tmp_path: Path, receiver_dsns: ReceiverDSNs, first: str
) -> None:
    subscription_id = await subscribe(place.client, event_types=RESULT_EVENTS)
    policy = RetryPolicy(max_attempts=2, initial_delay_ms=1, max_delay_ms=1)
    safe = RecoverySafety.IDEMPOTENT
    async with receiver_database(receiver_dsns) as receiver:
        variables = receiver_variables(
            tmp_path,
            url=place.node.base_url,
            credentials=place.credentials,
            dsn=receiver.dsns.run,
            subscription_id=subscription_id,
        )
        async with (
            ReceiverProcess("consume", variables=variables) as consuming,
            WorkerProcess(place.variables, "A") as zombie,
        ):
            await consuming.logged(message("consuming"))
            work = task(place.client, retry=policy, recovery_safety=safe)
            task_id = (await place.client.submit_task(new_id(), work)).task.task_id
            leased = await zombie.said("leased")
            assert (leased["task_id"], leased["epoch"]) == (task_id, 1)
            await zombie.said("started")
            zombie.send(signal.SIGSTOP)
            await place.end_lease(leased["attempt_id"])

            registration = new_worker_registration(place.credentials["queue_id"], 1, [TEXT])
            async with working(place.client, registration, capacity=1) as other:
                assignment = await asyncio.wait_for(other.next_assignment(), WAIT_S)
                assert (assignment.task.task_id, assignment.attempt.epoch) == (task_id, 2)
                assert assignment.task.effect_uncertain
                started = await other.start(new_worker_message_id(), assignment.attempt)
                assert started.lease.execution_deadline() is not None
                if first == "the zombie reports first":
                    assert await _late(zombie) == {"disposition": "EVIDENCE_ONLY", "task_state": "RUNNING"}
                    finished = await _finish(other, assignment.attempt)
                else:
                    finished = await _finish(other, assignment.attempt)
                    assert await _late(zombie) == {"disposition": "EVIDENCE_ONLY", "task_state": "SUCCEEDED"}
                assert finished.disposition is Disposition.APPLIED
                assert finished.receipt.task_state == "SUCCEEDED"

            await consuming.logged(outcome("applied"))
            consuming.send(signal.SIGTERM)
            assert await consuming.ended() == (0, "")
        view = await receiver.view()
    assert (view["task_id"], view["state"], view["result"]) == (task_id, "SUCCEEDED", '{"by":"B"}')
    assert view["applied_events"] == 1
    assert [event for (event,) in await rows(place.node, EVENTS, task_id=task_id)] == [
        "task.submitted",
        "task.leased",
        "task.started",
        "task.requeued",
        "task.leased",
        "task.started",
        "task.succeeded",
    ]
    now = await place.client.get_task(task_id)
    assert (now.state, now.attempt_count, now.effect_uncertain) == ("SUCCEEDED", 2, False)


async def _late(zombie: WorkerProcess) -> dict[str, Any]:
    """Let the zombie continue and report; what it was answered. Its own clock tells it that it may not go on."""
    zombie.send(signal.SIGCONT)
    await zombie.go_on()
    assert (await zombie.said("continued"))["may_run"] is False
    finished = await zombie.said("finished")
    return {name: finished[name] for name in ("disposition", "task_state")}


async def _finish(connection: WorkerConnection, attempt: Attempt) -> WorkerResult:
    report = Finish(attempt=attempt, outcome=Outcome.SUCCEEDED, result='{"by":"B"}')
    return await connection.finish(new_worker_message_id(), report)


@pytest.mark.long
@pytest.mark.parametrize("off_s", [-DAY_S, DAY_S])
async def test_a_wall_clock_that_is_a_day_off_changes_no_deadline(
    node: Node, credentials: dict[str, Any], tmp_path: Path, off_s: float
) -> None:
    path = tmp_path / "worker.json"
    async with OrbitClient(node.base_url, saved(path, credentials)) as client:
        variables = {"ORBIT_URL": node.base_url, "ORBIT_CREDENTIALS_FILE": str(path)}
        async with WorkerProcess(variables, "A", clock_off_s=off_s) as worker:
            task_id = (await client.submit_task(new_id(), task(client))).task.task_id
            await worker.said("leased")
            started = await worker.said("started")
            # Its clock is off, by its own account as seen against ours, by about the day that it was set off.
            assert abs(started["wall"] - time.time() - off_s) < DAY_S / 2
            # The real lease of 30 s less the margin, and less what the call took: nothing of the day is in it.
            assert 0 < started["left_s"] <= 29.75
            await worker.go_on()
            assert (await worker.said("continued"))["may_run"] is True
            finished = await worker.said("finished")
            assert (finished["disposition"], finished["task_state"]) == ("APPLIED", "SUCCEEDED")
        assert (await client.get_task(task_id)).state == "SUCCEEDED"
