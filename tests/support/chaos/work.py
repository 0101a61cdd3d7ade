"""Tasks and their workers during a run, and what must be true of every call and every attempt afterwards."""

from __future__ import annotations

import asyncio
import json
import os
import random
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET, Raw

from orbit.protocol.http.tasks import RecoverySafety, RetryPolicy, SubmitTask, Task, TaskAccepted, TaskState
from orbit.protocol.json.values import new_id
from orbit.sdk import HTTPError, OrbitClient, TaskContext, TransportError, WorkerFailure, WorkerRunner
from orbit.sdk.session.supervise import Timing
from tests.support.chaos.history import Attempt, Call, Cause
from tests.support.chaos.orders import ATTEMPTS, HANDLERS
from tests.support.platform.clients import task

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from orbit.protocol.http.history import AttemptRecord

LONG_S: Final = 2.5  # of a lease of six seconds, which is renewed after a third of it
QUIET_S: Final = 120.0
CALLS_VARIABLE: Final = "CHAOS_CALLS_FILE"


@dataclass
class Handlers:
    """The tasks' functions. They note each call in a file, which neither SIGKILL nor a restore takes back."""

    dice: random.Random
    file: Path
    worker: int = field(default_factory=os.getpid)

    def runner(self) -> WorkerRunner:
        """A worker for both handlers, one in the event loop and one in threads."""
        runner = WorkerRunner(concurrency=8, timing=Timing(jitter=lambda: self.dice.random() * 0.05))
        for name, function in zip(HANDLERS, (self.in_loop, self.in_thread), strict=True):
            runner.handler(name, version="v1", payload_version="v1")(function)
        return runner

    def note(self, context: TaskContext, word: str, *more: object) -> None:
        """Append a line with one write, so that the lines of several processes do not mix."""
        with self.file.open("ab", buffering=0) as file:
            file.write(f"{json.dumps([word, context.attempt_id, context.key, *more])}\n".encode())

    def begin(self, context: TaskContext, *, alone: bool = True) -> float:
        self.note(context, "began", self.worker, os.getpid(), alone)
        return self.dice.random()

    @staticmethod
    def duration_s(long: bool, luck: float) -> float:
        return LONG_S if long or luck > 0.9 else luck * 0.2

    def end(self, context: TaskContext, luck: float) -> str:
        """Fail now and then, raise now and then."""
        if luck < 0.1:
            self.note(context, "FAILED")
            raise WorkerFailure("UNLUCKY", retryable=True)
        if luck < 0.25:
            self.note(context, "UNKNOWN")
            raise ValueError
        self.note(context, "SUCCEEDED")
        return context.attempt_id

    async def in_loop(self, payload: bool, context: TaskContext) -> str:
        luck = self.begin(context)
        await asyncio.sleep(self.duration_s(payload, luck))
        return self.end(context, luck)

    def in_thread(self, payload: bool, context: TaskContext) -> str:
        luck = self.begin(context)
        context.cancelled.wait(self.duration_s(payload, luck))
        return self.end(context, luck)


def calls_in(file: Path) -> list[Call]:
    """The calls of all processes that have used the file, in the order in which they began."""
    whole = file.read_text().split("\n")[:-1] if file.exists() else []
    lines = [json.loads(line) for line in whole]
    said = {attempt_id: word for word, attempt_id, *_ in lines if word != "began"}
    return [Call(key, one, said.get(one), *more) for word, one, key, *more in lines if word == "began"]


async def submit(
    client: OrbitClient, number: int, *, long: bool = False, handler: str | None = None, key: str | None = None
) -> str:
    """Submit a task until the platform has it; every other one may be tried again after an unknown effect."""
    content: SubmitTask = task(
        client,
        handler=handler or HANDLERS[number % 2],
        payload=Raw(b"true" if long else b"false"),
        recovery_safety=(RecoverySafety.IDEMPOTENT, RecoverySafety.RECONCILE_ONLY)[number // 2 % 2],
        retry=RetryPolicy(max_attempts=ATTEMPTS, initial_delay_ms=50, max_delay_ms=200, attempt_timeout_ms=60_000),
    )
    key = key or new_id()
    accepted: TaskAccepted = await persist(lambda: client.submit_task(key, content))
    return accepted.task.task_id


async def persist(call: Any) -> Any:
    """Repeat a call that may be repeated until there is an answer."""
    async with asyncio.timeout(QUIET_S):
        while True:
            try:
                return await call()
            except (HTTPError, TransportError) as error:
                if not error.temporary:
                    raise
            await asyncio.sleep(0.05)


def attempt_of(record: AttemptRecord) -> Attempt:
    """What the checker needs of an attempt that has started and ended."""
    causes = set()
    for report in record.evidence if record.outcome == "LEASE_EXPIRED" else (record, *record.evidence):
        said = json.loads(bytes(report.result)) if report.outcome == "UNKNOWN" and report.result is not UNSET else {}
        causes.add(Cause(report.error_code or None, said.get("exception"), said.get("line")))
    began_at, ended_at = (datetime.fromisoformat(one).timestamp() for one in (record.leased_at, record.ended_at))
    limit = datetime.fromisoformat(record.timeout_at) - datetime.fromisoformat(record.started_at)
    return Attempt(
        record.attempt_id,
        record.outcome,
        frozenset(causes),
        began_at,
        ended_at,
        limit.total_seconds(),
        record.instance_id,
    )


def expected(found: Task, attempts: list[AttemptRecord]) -> TaskState:
    """What the rules of retry make of these attempts, independent of the code under test."""
    uncertain, state = False, TaskState.WAITING
    safe = found.recovery_safety is RecoverySafety.IDEMPOTENT
    for number, attempt in enumerate(attempts, 1):
        assert state is TaskState.WAITING, "an attempt after the end"
        left = number < ATTEMPTS
        match attempt.outcome, attempt.retryable:
            case "SUCCEEDED", False:
                state = TaskState.SUCCEEDED
            case ("FAILED", True) | ("UNSTARTED", False):
                if not left or (uncertain and not safe):
                    state = TaskState.NEEDS_REVIEW if uncertain else TaskState.FAILED
            case (("UNKNOWN" | "LEASE_EXPIRED"), False):
                uncertain = True
                if not left or not safe:
                    state = TaskState.NEEDS_REVIEW
            case other:
                raise AssertionError(other)
    return state


def account(calls: Sequence[Call], attempts: Iterable[AttemptRecord]) -> None:
    """Every call belongs to a started attempt, nobody was called twice, and what was said is what stands there."""
    by_id = {one.attempt_id: one for one in attempts}
    said = {call.attempt_id: call.said for call in calls}
    assert len(said) == len(calls), "two calls in one attempt"
    for attempt_id in said:
        assert by_id[attempt_id].started_at is not UNSET, "a call without a start"
    for attempt_id, one in by_id.items():
        called = attempt_id in said
        if one.outcome in ("SUCCEEDED", "FAILED") and called:
            assert said[attempt_id] == one.outcome
        elif one.outcome == "FAILED":
            assert (one.error_code, one.retryable) == ("HANDLER_NOT_CALLED", True)
        else:
            # What was never called is not uncertain.
            assert called == (one.outcome != "UNSTARTED") or one.outcome == "LEASE_EXPIRED"
