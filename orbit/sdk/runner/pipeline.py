"""The steps of one attempt: wait for a free slot, ask to start, call the handler, report, and wait for a late handler.

Each step takes an Execution and returns the next one. If it is over, the other steps are skipped. `rules` decides what
an answer from Orbit means, and `outcome` what the end of a handler means.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta
from typing import Protocol, TypeAlias

from orbit import tracing
from orbit.protocol.limits import Limits
from orbit.protocol.session.grant import local_deadline
from orbit.runtime import lease_clock
from orbit.sdk.errors import OrbitError
from orbit.sdk.runner.call import AnyCall, Call
from orbit.sdk.runner.counts import Tally
from orbit.sdk.runner.current import RunningAttempt
from orbit.sdk.runner.gate import Gate
from orbit.sdk.runner.handlers import Cancelled, RegisteredHandler, StopReason
from orbit.sdk.runner.invocation import context_of
from orbit.sdk.runner.link import GaveUp, Link, PermanentRefusal
from orbit.sdk.runner.live import Execution
from orbit.sdk.runner.outcome import NOT_CALLED, TOO_LATE, HandlerOutcome, Withdrew, judge, uncalled
from orbit.sdk.runner.processes.children import Children
from orbit.sdk.runner.processes.messages import Job
from orbit.sdk.runner.renewals import keep_renewing
from orbit.sdk.runner.reports import Reporter
from orbit.sdk.runner.rules import (
    AGAIN_MAX_S,
    FORCE,
    GRACE_S,
    RequestType,
    Stage,
    cleanup_s,
    why_late,
)
from orbit.sdk.runner.threads import Threads
from orbit.sdk.worker.connection import WorkerConnection
from orbit.sdk.worker.lease import StartedTask, WorkerResult

CancelTask: TypeAlias = Callable[[str], Awaitable[object]]

_log = logging.getLogger(__name__)


class Slots(Protocol):
    """A limited number of slots for running handlers."""

    @property
    def draining(self) -> bool:
        """Whether no handler may wait until it can start."""

    @property
    def closed(self) -> bool:
        """Whether no more handlers may start."""

    async def enter(self, give_up: Callable[[], bool], until: float) -> bool:
        """Wait for a free slot. Return whether there was one."""

    def leave(self) -> None:
        """Release the slot."""


class Pipeline:
    """The steps of an attempt."""

    def __init__(
        self,
        link: Link,
        slots: Slots,
        executor: Threads | Children,
        tally: Tally,
        limits: Limits,
        *,
        cancel_task: CancelTask,
        take_started: Callable[[StartedTask, float], None],
        gate: Gate | None = None,
    ) -> None:
        """`take_started` gets a task that a report has started, and the time at which that was sent."""
        self._reporter = Reporter(
            link, tally, wants_next=lambda: not (slots.draining or slots.closed), take_started=take_started, gate=gate
        )
        self._gate = gate
        self._cancel_task = cancel_task
        self._link = link
        self._slots = slots
        self._executor = executor
        self._tally = tally
        self._limits = limits

    async def run(self, execution: Execution) -> Execution:
        """Run all steps for an assigned attempt. If this is cancelled, Orbit decides about the attempt."""
        live = execution.live
        inside = False
        try:
            execution = await self._reserve(execution)
            inside = execution.stage is Stage.STARTING
            execution = await self._start(execution)
            if execution.stage is Stage.RUNNING:
                # Renewals have their own task, so that nothing else can delay them.
                live.renewing = asyncio.create_task(
                    keep_renewing(self._link, execution), name=f"orbit-runner-renewals {live}"
                )
            execution = await self._admit(execution)
            execution = await self._call(execution)
            if inside and not live.running:
                inside = False
                self._slots.leave()
            execution = await self._reporter.confirm(execution)
            live.settle()
            # Do not cancel an operation in progress, because that would end the connection.
            await live.renewed()
            return await self._reporter.linger(execution)
        finally:
            if inside:
                self._slots.leave()
            self._tally.count(**_left_behind(execution))
            live.settle()
            live.cancel_renewing()
            if live.checking is not None:
                live.checking.cancel()

    async def _reserve(self, execution: Execution) -> Execution:
        """Wait for a free slot while enough of the lease is left."""
        live = execution.live
        if await self._slots.enter(lambda: self._slots.closed or live.over or live.asked, execution.start_by):
            return execution.to(Stage.STARTING)
        if execution.started is not None:  # without a report, nobody would know that it has had no effect
            live.stop(StopReason.SHUTDOWN)
            return self._started(execution.to(Stage.STARTING), execution.started, execution.start_asked_at)
        self._tally.count(dropped=1)
        return execution.to(Stage.OVER)

    async def _start(self, execution: Execution) -> Execution:
        """Ask for permission to run, always with the same message id. The handler only runs after a confirmation."""
        if execution.stage is not Stage.STARTING:
            return execution
        if execution.started is not None:
            return self._started(execution, execution.started, execution.start_asked_at)
        live = execution.live
        called_at = 0.0

        def give_up(unsure: bool) -> bool:
            late = lease_clock.now() >= execution.start_by
            # A drain allows one try. Orbit may have refused it because of the queue's limit.
            closed = self._slots.closed or (self._slots.draining and called_at > 0)
            return not unsure and (late or closed or live.over or live.asked)

        async def start(connection: WorkerConnection) -> WorkerResult:
            nonlocal called_at
            called_at = lease_clock.now()
            # Each try of a start has a new check, because it can come much later than the one before.
            if self._gate is not None and (live.checking is None or live.checking.done()):
                live.checking = asyncio.create_task(self._gate.check(execution.task), name=f"orbit-runner-check {live}")
            return await connection.start(execution.start_id, live.attempt)

        try:
            started = await self._link.ask(RequestType.START, start, give_up=give_up, until=execution.start_by)
        except (PermanentRefusal, GaveUp) as error:
            _log.info("attempt %s: not started: %s", live.attempt.attempt_id, error)
            self._tally.count(dropped=1)
            return execution.to(Stage.OVER)
        return self._started(execution, started, called_at)

    def _started(self, execution: Execution, started: WorkerResult, called_at: float) -> Execution:
        """Follow the answer to the start."""
        live = execution.live
        self._tally.count(started=1)
        live.granted(started.lease)
        deadline = started.lease.ends_at()
        if deadline is None or live.asked or live.stopped is not None:
            live.judge()
            return execution.to(Stage.REPORTING, report=uncalled(asked=live.asked and started.lease.active))
        live.deadline = deadline
        time_is_up = self._time_is_up(execution, started, called_at)
        return execution.to(Stage.RUNNING, start_asked_at=called_at, deadline=time_is_up)

    def _time_is_up(self, execution: Execution, started: WorkerResult, called_at: float) -> float:
        """Return the end of the attempt's time: the earlier one of attempt timeout and task deadline."""
        timeout = timedelta(milliseconds=execution.task.attempt_timeout_ms)
        end: datetime = min(started.receipt.recorded_at + timeout, execution.task.deadline_at)
        return local_deadline(called_at, end, started.lease.server_time, self._limits.local_margin_s)

    async def _admit(self, execution: Execution) -> Execution:
        """Ask the gate, which can end the attempt without its handler."""
        if execution.stage is not Stage.RUNNING or self._gate is None:
            return execution
        live = execution.live

        def must_stop() -> bool:
            return live.asked or live.over or live.stopped is not None or lease_clock.now() >= live.deadline

        async def ask(gate: Gate) -> HandlerOutcome | None:
            refusal = await (live.checking or gate.check(execution.task))
            return refusal or await gate.admit(execution.task)

        asking = asyncio.create_task(ask(self._gate), name=f"orbit-runner-gate {live}")
        asking.add_done_callback(lambda _: live.changes.notify())
        try:
            while not (asking.done() or must_stop()):
                await live.changes.until(lambda: asking.done() or must_stop(), live.deadline)
        finally:
            asking.cancel()
        outcome = NOT_CALLED if must_stop() else asking.result()
        return execution if outcome is None else await self._conclude(execution, outcome)

    async def _call(self, execution: Execution) -> Execution:
        """Call the handler. Wait until it ends, until its deadline, or until it must stop."""
        if execution.stage is not Stage.RUNNING:
            return execution
        live = execution.live
        assert execution.deadline is not None, "set by the start"
        limit = math.inf  # the lease ends with the attempt's time
        if children := self._children_for(execution.handler):
            limit = execution.deadline - cleanup_s(execution.task.attempt_timeout_ms / 1000)
            call: AnyCall = children.call(
                Job(execution.task, live.attempt.attempt_id, limit), live.deadline, live.notify
            )
        else:
            call = self._call_here(execution, execution.deadline)
        live.begin(call, execution.deadline)
        if self._gate is not None:
            self._gate.began(execution.task, call)

        def end() -> float:
            return min(live.deadline, limit)

        def why() -> StopReason:
            return StopReason.DEADLINE if limit <= live.deadline else _why_late(execution)

        while not await live.changes.until(lambda: not live.running or live.stopped is not None, end):
            if lease_clock.now() >= end():
                live.stop(why())
        if (call.ended_at or 0.0) > end():
            # The handler ended after its deadline, before the event loop could tell it to stop.
            live.stop(why())
        if live.stopped is not None:
            # A report lets the next attempt begin, so it waits until a child is gone.
            grace_s = GRACE_S[live.stopped] + (FORCE[live.stopped].kill_s if call.killable else 0.0)
            await live.changes.until(lambda: not live.running, lease_clock.now() + grace_s)
        if live.running and not call.killable:
            _log.error(
                "handler %s: attempt %s was told to stop (%s) but does not end; its place stays occupied",
                execution.handler,
                live.attempt.attempt_id,
                live.stopped,
            )
        elif live.stopped is StopReason.DEADLINE and not call.killable:  # a child's call logs this, with the line
            _log.warning("handler %s: attempt %s ran out of time", execution.handler, live.attempt.attempt_id)
        return await self._conclude(execution, call.outcome if self._gate is None else self._gate.ended(call))

    async def _conclude(self, execution: Execution, outcome: HandlerOutcome | None) -> Execution:
        """Decide the report. `outcome` is None if the handler has not ended."""
        live = execution.live
        live.judge()
        told, asked = live.told, live.asked
        if isinstance(outcome, Withdrew) and outcome.asks and not asked and told not in TOO_LATE:
            asked = await self._ask_to_cancel(execution)
        return execution.to(Stage.REPORTING, report=judge(outcome, told, asked=asked), unheard=outcome is None)

    async def _ask_to_cancel(self, execution: Execution) -> bool:
        """Store the request without which Orbit refuses CANCELLED. Return whether it has it. Tries for one lease."""
        live, until = execution.live, execution.live.deadline
        while True:
            try:
                await self._cancel_task(execution.task.task_id)
            except OrbitError as error:
                if not error.temporary or lease_clock.now() >= until:
                    _log.error(
                        "attempt %s: reported as FAILED instead of CANCELLED: %s", live.attempt.attempt_id, error
                    )
                    return False
                await asyncio.sleep(AGAIN_MAX_S)
            else:
                return True

    def _children_for(self, handler: RegisteredHandler) -> Children | None:
        return self._executor if isinstance(self._executor, Children) and not handler.is_async else None

    def _call_here(self, execution: Execution, deadline: float) -> Call:
        live, task, handler = execution.live, execution.task, execution.handler
        context = context_of(task, live.attempt.attempt_id, deadline, Cancelled())
        return Call(
            handler,
            task.payload,
            context,
            threads=self._executor if isinstance(self._executor, Threads) else None,
            limits=self._limits,
            ended=live.notify,
            span=tracing.attempt(task),
            attempt=RunningAttempt(
                handler,
                task.payload,
                context,
                task.queue_id,
                is_draining=lambda: self._slots.draining,
                is_overdue=lambda: lease_clock.now() >= live.deadline,
            ),
        )


def _left_behind(execution: Execution) -> dict[str, int]:
    """Return the counts for an execution that ends in its current stage."""
    match execution.stage:
        case Stage.OVER:
            return {}
        case Stage.RESERVED | Stage.STARTING:
            return {"dropped": 1}
        case Stage.RUNNING | Stage.REPORTING:
            return {"abandoned": 1}


def _why_late(execution: Execution) -> StopReason:
    assert execution.deadline is not None, "set by the start"
    return why_late(execution.live.deadline, execution.deadline)
