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
from typing import Any, Final, NamedTuple, Self

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json.members import optional_time, put_time, read_flag, read_object, read_word
from orbit.protocol.json.strict import as_int
from orbit.protocol.json.values import COUNT_MAX, Secret, format_time, parse_counter, parse_id, parse_time
from orbit.protocol.receipts import Receipts
from orbit.protocol.result import result_text
from orbit.protocol.session.frame import parse_code

RETRY_AFTER_MS_MAX: Final = COUNT_MAX
"""Nearly 25 days: the longest `delay_ms` that consumers accept in an event."""

_PROOF: Final = frozenset({"task_id", "attempt_id", "epoch", "lease_secret"})
_FINISH_EXTRA: Final = frozenset(
    {"result", "error_code", "retryable", "retry_after_ms", "start_next", "may_wait", "receipts"}
)
_NAMED: Final = frozenset({"task_id", "attempt_id", "epoch"})
_RECEIPT: Final = _NAMED | {"operation", "disposition", "task_state", "task_version", "recorded_at"}
_RECEIPT_EXTRA: Final = frozenset({"lease_until", "decision", "next_available_at"})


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
class OfAttempt:
    """The members that identify an attempt."""

    task_id: str
    attempt_id: str
    epoch: int

    @property
    def identity(self) -> tuple[str, str, int]:
        """The task id, the attempt id and the epoch."""
        return self.task_id, self.attempt_id, self.epoch


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt(OfAttempt):
    """An attempt with its secret: the body of worker.resume, task.start and task.renew."""

    lease_secret: Secret = field(repr=False)

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, _PROOF, lenient=lenient)
        return cls(
            task_id=parse_id(members["task_id"], f"{path}.task_id"),
            attempt_id=parse_id(members["attempt_id"], f"{path}.attempt_id"),
            epoch=parse_counter(members["epoch"], f"{path}.epoch"),
            lease_secret=Secret.parse(members["lease_secret"], f"{path}.lease_secret"),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire, with the secret."""
        return {
            "task_id": self.task_id,
            "attempt_id": self.attempt_id,
            "epoch": str(self.epoch),
            "lease_secret": self.lease_secret.reveal(),
        }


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

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(
            body,
            path,
            _NAMED | {"state", "active", "server_time"},
            frozenset({"lease_until", "cancel_requested_at"}),
            lenient=lenient,
        )
        lease = cls(
            task_id=parse_id(members["task_id"], f"{path}.task_id"),
            attempt_id=parse_id(members["attempt_id"], f"{path}.attempt_id"),
            epoch=parse_counter(members["epoch"], f"{path}.epoch"),
            state=read_word(AttemptState, members["state"], f"{path}.state"),
            active=read_flag(members["active"], f"{path}.active"),
            server_time=parse_time(members["server_time"], f"{path}.server_time"),
            lease_until=optional_time(members, "lease_until", path),
            cancel_requested_at=optional_time(members, "cancel_requested_at", path),
        )
        if lease.active and (lease.state is AttemptState.ENDED or lease.lease_until is None):
            raise InvalidValue(f"{path}.active", "needs a lease_until and an attempt that has not ended")
        return lease

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body: dict[str, Any] = {
            "task_id": self.task_id,
            "attempt_id": self.attempt_id,
            "epoch": str(self.epoch),
            "state": self.state.value,
            "active": self.active,
            "server_time": format_time(self.server_time),
        }
        put_time(body, "lease_until", self.lease_until)
        put_time(body, "cancel_requested_at", self.cancel_requested_at)
        return body


@dataclass(frozen=True, slots=True, kw_only=True)
class Finish:
    """A worker's report: the body of task.finish. `result` is canonical JSON text and does not appear in repr.

    FAILED, UNKNOWN and CANCELLED need an error code; SUCCEEDED must not have one. Only FAILED can be `retryable`.
    Only a retryable report can have `retry_after_ms`: the next attempt waits at least so long. With `start_next`, the
    answer can have another task that is already started; see `next_task`. With `may_wait`, nobody waits for the
    report's event, so a node can deliver it with the next group. Only SUCCEEDED can have `receipts`, which `once` sets,
    and the event repeats.
    """

    attempt: Attempt
    outcome: Outcome
    result: str | None = field(default=None, repr=False)
    error_code: str | None = None
    retryable: bool = False
    retry_after_ms: int | None = None
    start_next: bool = False
    may_wait: bool = False
    receipts: str | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, _PROOF | {"outcome"}, _FINISH_EXTRA, lenient=lenient)
        outcome = read_word(Outcome, members["outcome"], f"{path}.outcome")
        return cls(
            attempt=Attempt.parse({name: members[name] for name in _PROOF}, path),
            outcome=outcome,
            result=result_text(members["result"], f"{path}.result") if "result" in members else None,
            error_code=_error_code(outcome, members, path),
            retryable=_retryable(outcome, members, path),
            retry_after_ms=_retry_after_ms(members, path),
            start_next=read_flag(members.get("start_next", False), f"{path}.start_next"),
            may_wait=read_flag(members.get("may_wait", False), f"{path}.may_wait"),
            receipts=_receipts(outcome, members, path),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire, with the secret and the result."""
        body = self.attempt.to_body() | {"outcome": self.outcome.value}
        if self.result is not None:
            body["result"] = msgspec.Raw(self.result.encode())
        if self.error_code is not None:
            body["error_code"] = self.error_code
        if self.retryable:
            body["retryable"] = True
        if self.retry_after_ms is not None:
            body["retry_after_ms"] = self.retry_after_ms
        if self.start_next:
            body["start_next"] = True
        if self.may_wait:
            body["may_wait"] = True
        if self.receipts is not None:
            body["receipts"] = self.receipts
        return body


def _receipts(outcome: Outcome, members: dict[str, Any], path: str) -> str | None:
    if "receipts" not in members:
        return None
    if outcome is not Outcome.SUCCEEDED:
        raise InvalidValue(f"{path}.receipts", "is only allowed with SUCCEEDED")
    return Receipts.parse(members["receipts"], f"{path}.receipts").text


def _error_code(outcome: Outcome, members: dict[str, Any], path: str) -> str | None:
    code = members.get("error_code")
    if outcome is Outcome.SUCCEEDED:
        if "error_code" in members and code != "":
            raise InvalidValue(f"{path}.error_code", "is not allowed with SUCCEEDED")
        return None
    return parse_code(code, f"{path}.error_code")


def _retryable(outcome: Outcome, members: dict[str, Any], path: str) -> bool:
    retryable = read_flag(members.get("retryable", False), f"{path}.retryable")
    if retryable and outcome is not Outcome.FAILED:
        raise InvalidValue(f"{path}.retryable", "is only allowed with FAILED")
    return retryable


def _retry_after_ms(members: dict[str, Any], path: str) -> int | None:
    if "retry_after_ms" not in members:
        return None
    if members.get("retryable") is not True:
        raise InvalidValue(f"{path}.retry_after_ms", "is only allowed with retryable")
    return as_int(members["retry_after_ms"], f"{path}.retry_after_ms", 0, RETRY_AFTER_MS_MAX)


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt(OfAttempt):
    """What was recorded when a message first arrived. The same message id or the same report gets the same receipt.

    `decision` is a `Decision`, or an unknown one from a newer server; compare it with `==`.
    """

    operation: Operation
    disposition: Disposition
    task_state: TaskState
    task_version: int
    recorded_at: datetime
    lease_until: datetime | None = None
    decision: str | None = None
    next_available_at: datetime | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, _RECEIPT, _RECEIPT_EXTRA, lenient=lenient)
        operation = read_word(Operation, members["operation"], f"{path}.operation")
        disposition = read_word(Disposition, members["disposition"], f"{path}.disposition")
        _check_receipt(operation, disposition, members, path)
        return cls(
            operation=operation,
            task_id=parse_id(members["task_id"], f"{path}.task_id"),
            attempt_id=parse_id(members["attempt_id"], f"{path}.attempt_id"),
            epoch=parse_counter(members["epoch"], f"{path}.epoch"),
            disposition=disposition,
            task_state=read_word(TaskState, members["task_state"], f"{path}.task_state"),
            task_version=parse_counter(members["task_version"], f"{path}.task_version"),
            recorded_at=parse_time(members["recorded_at"], f"{path}.recorded_at"),
            lease_until=optional_time(members, "lease_until", path),
            decision=parse_code(members["decision"], f"{path}.decision") if "decision" in members else None,
            next_available_at=optional_time(members, "next_available_at", path),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body: dict[str, Any] = {
            "operation": self.operation.value,
            "task_id": self.task_id,
            "attempt_id": self.attempt_id,
            "epoch": str(self.epoch),
            "disposition": self.disposition.value,
            "task_state": self.task_state.value,
            "task_version": str(self.task_version),
            "recorded_at": format_time(self.recorded_at),
        }
        put_time(body, "lease_until", self.lease_until)
        if self.decision is not None:
            body["decision"] = str(self.decision)
        put_time(body, "next_available_at", self.next_available_at)
        return body


def _check_receipt(operation: Operation, disposition: Disposition, members: dict[str, Any], path: str) -> None:
    extra = RECEIPTS.get((operation, disposition))
    if extra is None:
        raise InvalidValue(f"{path}.disposition", "is not allowed with this operation")
    for name in sorted(_RECEIPT_EXTRA):
        if name in extra.required and name not in members:
            raise InvalidValue(f"{path}.{name}", "is required with this operation")
        if name in members and name not in extra.required | extra.optional:
            raise InvalidValue(f"{path}.{name}", "is not allowed with this operation and disposition")


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandResult:
    """The answer to task.start, task.renew and task.finish: the receipt and the current lease."""

    disposition: Disposition
    receipt: Receipt
    lease: Lease

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"disposition", "receipt", "lease"}), lenient=lenient)
        result = cls(
            disposition=read_word(Disposition, members["disposition"], f"{path}.disposition"),
            receipt=Receipt.parse(members["receipt"], f"{path}.receipt", lenient=lenient),
            lease=Lease.parse(members["lease"], f"{path}.lease", lenient=lenient),
        )
        if result.disposition is not result.receipt.disposition:
            raise InvalidValue(f"{path}.disposition", "must be the same as in the receipt")
        if result.receipt.identity != result.lease.identity:
            raise InvalidValue(f"{path}.lease", "must belong to the same attempt as the receipt")
        return result

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {
            "disposition": self.disposition.value,
            "receipt": self.receipt.to_body(),
            "lease": self.lease.to_body(),
        }
