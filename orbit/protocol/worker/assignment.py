"""The pushes of `pulse.worker.v1`: assignments and cancellations."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Annotated, Any, Final

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import COUNT_MAX, parse_labels
from orbit.protocol.session.body import COUNTER, HANDLER, ID, KEY, NAME, TRACE, Body, Member, integer
from orbit.protocol.trace import TraceContext
from orbit.protocol.worker.attempt import Attempt, AttemptState, Lease, OfAttempt

LABELS: Final = Member(parse_labels)


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedTask(Body):
    """The task to run. `payload` is a JSON value, or its exact text as `msgspec.Raw`. It does not appear in repr.

    `trace` is the trace context that came with the task.
    """

    task_id: Annotated[str, ID]
    queue_id: Annotated[str, ID]
    handler: Annotated[str, HANDLER]
    handler_version: Annotated[str, NAME]
    payload_version: Annotated[str, NAME]
    payload: Any = field(repr=False)
    attempt_number: Annotated[int, integer(1, COUNT_MAX)]
    max_attempts: Annotated[int, integer(1, COUNT_MAX)]
    attempt_timeout_ms: Annotated[int, integer(1, COUNT_MAX)]
    deadline_at: datetime
    priority: Annotated[int, integer(0, 9)] = 0
    effect_uncertain: bool = False
    concurrency_key: Annotated[str | None, KEY] = None
    concurrency_token: Annotated[int | None, COUNTER] = None
    retry_of: Annotated[str | None, ID] = None
    key: Annotated[str | None, KEY] = None
    labels: Annotated[dict[str, str], LABELS] = field(default_factory=dict, hash=False)
    outbox_row: Annotated[str | None, KEY] = None
    trace: Annotated[TraceContext | None, TRACE] = None

    def _check(self, path: str) -> None:
        if (self.concurrency_key is None) != (self.concurrency_token is None):
            raise InvalidValue(f"{path}.concurrency_token", "must be present with concurrency_key, and only then")
        if self.retry_of == self.task_id:
            raise InvalidValue(f"{path}.retry_of", "must be the id of another task")


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment(Body):
    """The push task.assign. It only reserves the task: the handler may run after the start is confirmed."""

    task: AssignedTask
    attempt: Attempt
    lease: Lease

    def _check(self, path: str) -> None:
        if self.attempt.task_id != self.task.task_id:
            raise InvalidValue(f"{path}.attempt.task_id", "must be the id of the task")
        if self.lease.identity != self.attempt.identity:
            raise InvalidValue(f"{path}.lease", "must belong to the attempt")
        if self.lease.state is not AttemptState.LEASED or not self.lease.active:
            raise InvalidValue(f"{path}.lease.state", "must be LEASED, and the lease must be active")


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancellation(OfAttempt):
    """The push task.cancel: somebody asked to cancel the task of this attempt."""

    cancel_requested_at: datetime
