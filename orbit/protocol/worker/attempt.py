"""The messages of `pulse.worker.v1` about attempts: the proof, the lease, the report and the receipt.

An attempt begins when a worker gets a task. Only a worker with the proof (ids, epoch and secret) can send requests
about it, and the lease shows whether they still count. A receipt describes the past: what was recorded when a message
first arrived. A lease describes the present. So an old receipt never gives permission to continue.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from types import MappingProxyType
from typing import Annotated, Final, NamedTuple

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json.values import COUNT_MAX, Secret
from orbit.protocol.receipts import Receipts
from orbit.protocol.result import result_text
from orbit.protocol.session.body import CODE, COUNTER, ID, INLINE, Body, Member, integer
from orbit.protocol.session.frame import parse_code

RETRY_AFTER_MS_MAX: Final = COUNT_MAX
"""Nearly 25 days: the longest `delay_ms` that consumers accept in an event."""

_RECEIPT_EXTRA: Final = ("decision", "lease_until", "next_available_at")


class Outcome(StrEnum):
    """The outcome that a worker reports. UNKNOWN means that the effect is unknown; it is not a kind of failure."""

    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    UNKNOWN = "UNKNOWN"
    CANCELLED = "CANCELLED"


class AttemptState(StrEnum):
    """The state of an attempt: assigned, allowed to run, or over."""

    LEASED = "LEASED"
    RUNNING = "RUNNING"
    ENDED = "ENDED"


class Operation(StrEnum):
    """The operation that a receipt belongs to."""

    START = "start"
    RENEW = "renew"
    FINISH = "finish"


class Disposition(StrEnum):
    """Whether a report counted, or was only stored as evidence."""

    APPLIED = "APPLIED"
    EVIDENCE_ONLY = "EVIDENCE_ONLY"


class Decision(StrEnum):
    """Why a task is tried again or not after an attempt that did not succeed."""

    RETRYABLE_FAILURE = "RETRYABLE_FAILURE"
    IDEMPOTENT_UNKNOWN = "IDEMPOTENT_UNKNOWN"
    UNSTARTED_LEASE_EXPIRED = "UNSTARTED_LEASE_EXPIRED"
    ATTEMPT_LIMIT = "ATTEMPT_LIMIT"
    DEADLINE_EXCEEDED = "DEADLINE_EXCEEDED"
    RECONCILIATION_REQUIRED = "RECONCILIATION_REQUIRED"


class _Extra(NamedTuple):
    """Which members a receipt has in addition to those that all receipts have."""

    required: frozenset[str] = frozenset()
    optional: frozenset[str] = frozenset()


RECEIPTS: Final[Mapping[tuple[Operation, Disposition], _Extra]] = MappingProxyType(
    {
        (Operation.START, Disposition.APPLIED): _Extra(required=frozenset({"lease_until"})),
        (Operation.RENEW, Disposition.APPLIED): _Extra(required=frozenset({"lease_until"})),
        (Operation.FINISH, Disposition.APPLIED): _Extra(optional=frozenset({"decision", "next_available_at"})),
        (Operation.FINISH, Disposition.EVIDENCE_ONLY): _Extra(),
    }
)
"""All kinds of receipts. Only a report can be EVIDENCE_ONLY, and it then has no decision."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OfAttempt(Body):
    """The members that identify an attempt."""

    task_id: Annotated[str, ID]
    attempt_id: Annotated[str, ID]
    epoch: Annotated[int, COUNTER]

    @property
    def identity(self) -> tuple[str, str, int]:
        """The task id, the attempt id and the epoch."""
        return self.task_id, self.attempt_id, self.epoch


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt(OfAttempt):
    """An attempt with its secret: the body of worker.resume, task.start and task.renew."""

    lease_secret: Secret = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Lease(OfAttempt):
    """The current lease of an attempt.

    While it is `active`, a report still counts. After a request to cancel it can stay active, but the handler must
    stop. `lease_until` and `server_time` come from the database's clock, so only their difference may be used.
    """

    state: AttemptState
    active: bool
    server_time: datetime
    lease_until: datetime | None = None
    cancel_requested_at: datetime | None = None

    def _check(self, path: str) -> None:
        if self.active and (self.state is AttemptState.ENDED or self.lease_until is None):
            raise InvalidValue(f"{path}.active", "needs a lease_until and an attempt that has not ended")


RESULT: Final = Member(result_text, lambda result: msgspec.Raw(result.encode()))
CODE_OR_EMPTY: Final = Member(lambda value, path: None if value == "" else parse_code(value, path))
RECEIPTS_TEXT: Final = Member(lambda value, path: Receipts.parse(value, path).text)


@dataclass(frozen=True, slots=True, kw_only=True)
class Finish(Body):
    """A worker's report: the body of task.finish. `result` is canonical JSON text and does not appear in repr.

    FAILED, UNKNOWN and CANCELLED need an error code; SUCCEEDED must not have one. Only FAILED can be `retryable`.
    Only a retryable report can have `retry_after_ms`: the next attempt waits at least so long. With `start_next`, the
    answer can have another task that is already started; see `next_task`. With `may_wait`, nobody waits for the
    report's event, so a node can deliver it with the next group. Only SUCCEEDED can have `receipts`, which `once` sets,
    and the event repeats.
    """

    attempt: Annotated[Attempt, INLINE]
    outcome: Outcome
    result: Annotated[str | None, RESULT] = field(default=None, repr=False)
    error_code: Annotated[str | None, CODE_OR_EMPTY] = None
    retryable: bool = False
    retry_after_ms: Annotated[int | None, integer(0, RETRY_AFTER_MS_MAX)] = None
    start_next: bool = False
    may_wait: bool = False
    receipts: Annotated[str | None, RECEIPTS_TEXT] = None

    def _check(self, path: str) -> None:
        succeeded = self.outcome is Outcome.SUCCEEDED
        if succeeded and self.error_code is not None:
            raise InvalidValue(f"{path}.error_code", "is not allowed with SUCCEEDED")
        if not succeeded and self.error_code is None:
            raise InvalidValue(f"{path}.error_code", "must be an error code such as NOT_FOUND")
        if self.retryable and self.outcome is not Outcome.FAILED:
            raise InvalidValue(f"{path}.retryable", "is only allowed with FAILED")
        if self.retry_after_ms is not None and not self.retryable:
            raise InvalidValue(f"{path}.retry_after_ms", "is only allowed with retryable")
        if self.receipts is not None and not succeeded:
            raise InvalidValue(f"{path}.receipts", "is only allowed with SUCCEEDED")


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt(OfAttempt):
    """What was recorded when a message first arrived. The same message id or the same report gets the same receipt.

    `decision` is a `Decision`, or an unknown one from a newer server; compare it with `==`.
    """

    operation: Operation
    disposition: Disposition
    task_state: TaskState
    task_version: Annotated[int, COUNTER]
    recorded_at: datetime
    lease_until: datetime | None = None
    decision: Annotated[str | None, CODE] = None
    next_available_at: datetime | None = None

    def _check(self, path: str) -> None:
        extra = RECEIPTS.get((self.operation, self.disposition))
        if extra is None:
            raise InvalidValue(f"{path}.disposition", "is not allowed with this operation")
        for name in _RECEIPT_EXTRA:
            present = getattr(self, name) is not None
            if name in extra.required and not present:
                raise InvalidValue(f"{path}.{name}", "is required with this operation")
            if present and name not in extra.required | extra.optional:
                raise InvalidValue(f"{path}.{name}", "is not allowed with this operation and disposition")


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandResult(Body):
    """The answer to task.start, task.renew and task.finish: the receipt and the current lease."""

    disposition: Disposition
    receipt: Receipt
    lease: Lease

    def _check(self, path: str) -> None:
        if self.disposition is not self.receipt.disposition:
            raise InvalidValue(f"{path}.disposition", "must be the same as in the receipt")
        if self.receipt.identity != self.lease.identity:
            raise InvalidValue(f"{path}.lease", "must belong to the same attempt as the receipt")
