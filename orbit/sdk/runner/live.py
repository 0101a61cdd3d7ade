"""The state of one attempt in a runner.

`Execution` is immutable. Each step of the pipeline takes one and returns the next one. `LiveAttempt` is mutable.
Through it, other tasks can change the attempt during a step: with a new lease, or a reason to stop.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any, TypeAlias

from orbit.protocol.worker.assignment import AssignedTask
from orbit.protocol.worker.attempt import Attempt
from orbit.sdk.runner.call import AnyCall
from orbit.sdk.runner.handlers import RegisteredHandler, StopReason
from orbit.sdk.runner.outcome import HandlerOutcome, Report
from orbit.sdk.runner.rules import NEXT_STAGES, Stage
from orbit.sdk.session.changes import Changes
from orbit.sdk.worker.lease import WorkerLease, WorkerResult

Identity: TypeAlias = tuple[str, str, int]
"""Task id, attempt id and epoch."""


class LiveAttempt:
    """The mutable state of an attempt. Only for the event loop's thread."""

    def __init__(self, attempt: Attempt, start_by: float, changed: Callable[[], None]) -> None:
        """`start_by` is the latest time to ask for a start. `changed` is called after each change.

        With `changed`, tasks can wait for other data at the same time.
        """
        self.attempt = attempt
        self._changed = changed
        self.changes = Changes()
        self.deadline = start_by
        """When the handler must have stopped, unless the lease is renewed. Before the start, this is `start_by`.

        Like all times in this package, it is a time of the lease clock.
        """
        self.asked = False
        """Whether somebody asked to cancel the task."""
        self.over = False
        """Whether Orbit said that the attempt has no lease any more."""
        self.stopped: StopReason | None = None
        """Why the handler must stop. Requests to cancel are not stored here."""
        self.judged = False
        """Whether the report is decided. The handler may still be running."""
        self.settled = False
        """Whether Orbit needs no more messages about this attempt."""
        self.call: AnyCall | None = None
        self.time_limit = math.inf
        """The end of the attempt's time, once the handler was called."""
        self.checking: asyncio.Task[HandlerOutcome | None] | None = None
        """The task that asks the gate while the start is under way. It belongs to the pipeline."""
        self.renewing: asyncio.Task[None] | None = None
        """The task that renews the lease. It belongs to the pipeline."""

    def __str__(self) -> str:
        return self.attempt.attempt_id

    @property
    def identity(self) -> Identity:
        """Identifies the attempt."""
        return self.attempt.identity

    @property
    def running(self) -> bool:
        """Whether its handler is running."""
        return self.call is not None and self.call.outcome is None

    @property
    def told(self) -> StopReason | None:
        """Why the handler was told or asked to stop, if it was."""
        return self.stopped or (StopReason.CANCEL_REQUESTED if self.asked else None)

    def notify(self) -> None:
        """Wake up all waiting tasks."""
        self.changes.notify()
        self._changed()

    def begin(self, call: AnyCall, time_limit: float) -> None:
        """Record that the handler was called."""
        self.call, self.time_limit = call, time_limit
        self.notify()

    def cancel(self) -> None:
        """Record a request to cancel the task, and tell the handler once."""
        if not self.asked:
            self.asked = True
            if self.call is not None:
                self.call.stop(StopReason.CANCEL_REQUESTED)
            self.notify()

    def stop(self, reason: StopReason) -> None:
        """Tell the handler to stop. Only the first reason counts."""
        if self.stopped is None:
            self.stopped = reason
            if self.call is not None:
                self.call.stop(reason)
            self.notify()

    def granted(self, lease: WorkerLease) -> None:
        """Store a new lease from Orbit. This does not restart a handler that was stopped."""
        if lease.cancel_requested_at is not None:
            self.cancel()
        if not lease.active:
            self.lost()
            return
        deadline = lease.ends_at()
        if deadline is not None and self.stopped is None:
            self.deadline = max(self.deadline, deadline)
            if self.call is not None:
                self.call.leased_until(self.deadline)
            self.notify()

    def lost(self) -> None:
        """Record that the attempt has no lease any more, according to Orbit."""
        self.over = True
        if self.call is not None:
            self.stop(StopReason.LEASE_LOST)
        self.notify()

    def judge(self) -> None:
        """Record that the report is decided."""
        self.judged = True
        self.notify()

    async def renewed(self) -> None:
        """Wait until the renewals have ended. Raises their exception, if any."""
        if self.renewing is not None:
            await self.renewing

    def cancel_renewing(self) -> None:
        """Cancel the renewals."""
        if self.renewing is not None:
            self.renewing.cancel()

    def settle(self) -> None:
        """Record that Orbit needs no more messages."""
        self.settled = True
        self.notify()


@dataclass(frozen=True, slots=True, kw_only=True)
class Execution:
    """One attempt in the pipeline. `start_id` and `finish_id` are the ids of its messages, created only once."""

    task: AssignedTask = field(repr=False)
    handler: RegisteredHandler
    live: LiveAttempt = field(repr=False, compare=False)
    start_by: float
    start_id: str
    finish_id: str
    stage: Stage = Stage.RESERVED
    started: WorkerResult | None = None
    """The answer to the start, if the report of the task before, or the task's submission, has asked for it."""
    start_asked_at: float = 0.0
    """When the request began that Orbit answered with the start. The first lease counts from then."""
    deadline: float | None = None
    """The end of the attempt's time on the lease clock. Known after the start."""
    report: Report | None = None
    unheard: bool = False
    """Whether the attempt was reported before the handler had ended."""

    def to(self, stage: Stage, **changes: Any) -> Execution:
        """Return the execution in its next stage."""
        assert stage in NEXT_STAGES[self.stage], f"{self.stage} is not followed by {stage}"
        return replace(self, stage=stage, **changes)
