"""Run one task function as a worker does, but without Orbit."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from orbit.protocol.json import strict
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.worker.attempt import Outcome
from orbit.runtime import lease_clock
from orbit.sdk.runner.call import Call
from orbit.sdk.runner.handlers import AnyHandler, Cancelled, StopReason, TaskContext, register
from orbit.sdk.runner.outcome import judge
from orbit.sdk.runner.rules import GRACE_S
from orbit.sdk.runner.threads import Threads
from orbit.sdk.session.changes import Changes
from orbit.sdk.testing.clock import FakeClock
from orbit.sdk.usercode.results import written

DEADLINE_S: Final = 300.0
"""The default time limit of an attempt, the same as Orbit's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HandlerReport:
    """The report that Orbit would get.

    `result` is the parsed JSON of the task's result, or the evidence if the outcome is UNKNOWN.
    """

    outcome: Outcome
    error_code: str | None
    retryable: bool
    result: Any = field(repr=False)
    context: TaskContext = field(repr=False)


class Running:
    """A running task function. `run_handler` passes it to `during`."""

    def __init__(self, call: Call, context: TaskContext, changes: Changes) -> None:
        self._call = call
        self._changes = changes
        self.context = context
        self.stopped: StopReason | None = None

    def cancel(self) -> None:
        """Ask to cancel the task, as a person would."""
        self._call.stop(StopReason.CANCEL_REQUESTED)

    def stop(self, reason: StopReason) -> None:
        """Tell the task function to stop."""
        if self.stopped is None:
            self.stopped = reason
            self._call.stop(reason)
            self._changes.notify()


async def run_handler(
    handler: AnyHandler,
    payload: Any = None,
    *,
    attempt_number: int = 1,
    max_attempts: int | None = None,
    deadline_s: float = DEADLINE_S,
    effect_uncertain: bool = False,
    key: str | None = None,
    labels: dict[str, str] | None = None,
    concurrency_key: str | None = None,
    concurrency_token: int | None = None,
    task_id: str | None = None,
    clock: FakeClock | None = None,
    during: Callable[[Running], Any] | None = None,
    limits: Limits | None = None,
) -> HandlerReport:
    """Call a task function with a payload and return the report that Orbit would get.

    A sync function runs in a thread. The payload is converted to JSON and back, as in production. While the function
    runs, `during(running)` is called, and awaited if it is async. It can cancel or stop the function, or advance the
    clock. With a FakeClock, the test decides when the deadline comes. Like a worker, this does not wait for a function
    that never ends. Raises InvalidConfiguration if a worker would refuse the function, and TypeError if the payload is
    not JSON.
    """
    limits = limits or Limits()
    registered = register(handler, "handler", "v1", "v1")
    value = strict.parse(written(payload), max_bytes=limits.payload_bytes)
    now, sleep = (clock, clock.sleep) if clock is not None else (time.monotonic, asyncio.sleep)
    context = TaskContext(
        task_id=task_id or new_id(),
        attempt_id=new_id(),
        attempt_number=attempt_number,
        max_attempts=max_attempts or attempt_number,
        deadline=now() + deadline_s,
        effect_uncertain=effect_uncertain,
        key=key,
        labels=labels or {},
        concurrency_key=concurrency_key,
        concurrency_token=concurrency_token,
        cancelled=Cancelled(),
        clock=now,
    )
    changes, threads = Changes(), Threads(1)
    call = Call(registered, value, context, threads=threads, limits=limits, ended=changes.notify, clock=now)
    running = Running(call, context, changes)

    async def watch_deadline() -> None:
        await sleep(deadline_s)
        running.stop(StopReason.DEADLINE)

    watching = asyncio.create_task(watch_deadline(), name="orbit-testing-deadline")
    try:
        if during is not None:
            done = during(running)
            if asyncio.iscoroutine(done):
                await done
        await changes.until(lambda: call.done or running.stopped is not None)
        if running.stopped is not None and not call.done:
            await changes.until(lambda: call.done, lease_clock.now() + GRACE_S[running.stopped])
        outcome = call.outcome
    finally:
        watching.cancel()
        await asyncio.wait([watching])
        if not call.done:
            call.stop(StopReason.SHUTDOWN)
            await changes.until(lambda: call.done, lease_clock.now() + GRACE_S[StopReason.SHUTDOWN])
        threads.close()
    told = running.stopped or context.cancelled.reason
    report = judge(outcome, told, asked=context.cancelled.requested)
    return HandlerReport(
        outcome=report.outcome,
        error_code=report.error_code,
        retryable=report.retryable,
        result=None if report.result is None else msgspec.json.decode(report.result),
        context=context,
    )
