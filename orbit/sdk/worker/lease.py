"""The lease of an attempt, and the deadline until which its task function may run.

Only `confirmed` sets an execution deadline, and the connection calls it only for answers to its own requests. A lease
that was constructed, copied with `dataclasses.replace` or read from JSON has no deadline.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Final

from orbit.protocol.session.grant import local_deadline
from orbit.protocol.worker.assignment import AssignedTask
from orbit.protocol.worker.attempt import Attempt, AttemptState, CommandResult, Disposition, Lease, Receipt
from orbit.protocol.worker.next_task import NextTask, ResultWithNext
from orbit.runtime import lease_clock

_SHARED: Final = tuple(lease_field.name for lease_field in fields(Lease))


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerLease(Lease):
    """The lease of an attempt, from an answer to this process.

    While it is `active`, a report still counts. After a request to cancel it can stay active, but the task function
    must stop.
    """

    _until: float | None = field(default=None, init=False, repr=False, compare=False)

    def execution_deadline(self) -> float | None:
        """Return the time at which the task function must have stopped, or None if it must not run at all.

        This is a time of `time.monotonic()`, for `asyncio.timeout_at`: the length of the lease, counted from before the
        request, less 250 ms. It is None if the attempt is not active or not RUNNING, if somebody asked to cancel it, or
        if the time has passed.

        On Linux, this clock stops while the machine is suspended, and so does `asyncio.timeout_at`. So ask again after
        that: this method knows how long it was. `WorkerRunner` does so by itself.
        """
        until = self.ends_at()
        return None if until is None else lease_clock.to_monotonic(until)

    def ends_at(self) -> float | None:
        """Return the same as `execution_deadline`, but as a time of `orbit.runtime.lease_clock`. Only for the SDK."""
        if not self.active or self.state is not AttemptState.RUNNING or self.cancel_requested_at is not None:
            return None
        # Do not use the event loop's clock here: it does not advance while a callback runs or the process is stopped.
        if self._until is None or lease_clock.now() >= self._until:
            return None
        return self._until


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerResult:
    """The answer to start, renew and finish: `receipt` is what was recorded, and `lease` is the current lease."""

    disposition: Disposition
    receipt: Receipt
    lease: WorkerLease
    next: StartedTask | None = None
    """The task that a report with `start_next` has started, if any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartedTask:
    """An assignment together with the answer to its start."""

    task: AssignedTask
    attempt: Attempt
    start: WorkerResult


def confirmed(lease: Lease, called_at: float, margin_s: float) -> WorkerLease:
    """Return the lease with its deadline. `called_at` is the time of the lease clock at which the request began."""
    own = WorkerLease(**{name: getattr(lease, name) for name in _SHARED})
    if lease.lease_until is not None:
        until = local_deadline(called_at, lease.lease_until, lease.server_time, margin_s)
        object.__setattr__(own, "_until", until)
    return own


def confirmed_result(result: CommandResult | ResultWithNext, called_at: float, margin_s: float) -> WorkerResult:
    """Return the answer to a command, with the deadline of its lease. See `confirmed`."""
    started = None
    if isinstance(result, ResultWithNext):
        started = confirmed_start(result.next, called_at, margin_s)
        result = result.result
    return WorkerResult(
        disposition=result.disposition,
        receipt=result.receipt,
        lease=confirmed(result.lease, called_at, margin_s),
        next=started,
    )


def confirmed_start(started: NextTask | None, called_at: float, margin_s: float) -> StartedTask | None:
    """Return the task that a request has started, if any, with the deadline of its lease. See `confirmed`."""
    if started is None:
        return None
    start = confirmed_result(started.start, called_at, margin_s)
    return StartedTask(task=started.task, attempt=started.attempt, start=start)
