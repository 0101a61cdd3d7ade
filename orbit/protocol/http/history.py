"""Responses with the history of a task: attempts with their evidence, events, and manual changes.

The rules in `http.tasks` apply here too. `repr` never contains a result or a person's evidence.
"""

from __future__ import annotations

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from orbit.protocol.http.tasks import Id, Page, Time, Version


class EvidenceRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A report that came after the attempt had lost its lease. It was stored, but changed nothing.

    Only the first few reports of an attempt have their result. Later ones have `result_sha256` instead: the SHA-256 of
    the result's canonical text.
    """

    message_id: Id
    outcome: str
    received_at: Time
    retryable: bool = False
    error_code: str | UnsetType = UNSET
    result: Raw | UnsetType = UNSET
    result_sha256: str | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"EvidenceRecord(message_id={self.message_id!r}, outcome={self.outcome!r})"


class AttemptRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One attempt of a task. Members are absent if they are not known yet or do not apply.

    `outcome` is what the worker reported (SUCCEEDED, FAILED, UNKNOWN, CANCELLED). Without a report, it is LEASE_EXPIRED
    or UNSTARTED. `decision`, `delay_ms` and `next_available_at` show how the task continued. `evidence` has the first
    late reports. If there are more, `evidence_count` is their total number.
    """

    attempt_id: Id
    epoch: Version
    state: str
    instance_id: Id
    node: str
    leased_at: Time
    lease_until: Time | UnsetType = UNSET
    started_at: Time | UnsetType = UNSET
    timeout_at: Time | UnsetType = UNSET
    ended_at: Time | UnsetType = UNSET
    outcome: str | UnsetType = UNSET
    error_code: str | UnsetType = UNSET
    result: Raw | UnsetType = UNSET
    retryable: bool = False
    decision: str | UnsetType = UNSET
    delay_ms: int | UnsetType = UNSET
    next_available_at: Time | UnsetType = UNSET
    concurrency_key: str | UnsetType = UNSET
    concurrency_token: Version | UnsetType = UNSET
    evidence: list[EvidenceRecord] = msgspec.field(default_factory=list)
    evidence_count: int | UnsetType = UNSET
    worker: str | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"AttemptRecord(attempt_id={self.attempt_id!r}, epoch={self.epoch!r}, state={self.state!r})"


class AuditEntry(Struct, frozen=True, kw_only=True):
    """A manual change. `actor` is the id of a credential. `evidence` is the evidence for a resolution."""

    audit_no: Version
    at: Time
    actor: str
    action: str
    details: Raw
    evidence: Raw | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"AuditEntry(audit_no={self.audit_no!r}, actor={self.actor!r}, action={self.action!r})"


class EventPage(Page, frozen=True, kw_only=True):
    """GET /v1/tasks/{task_id}/events, by task version, with the same texts that consumers get."""

    events: list[Raw]

    def __repr__(self) -> str:
        return f"EventPage({len(self.events)} events)"


class AuditPage(Page, frozen=True, kw_only=True):
    """GET /v1/tasks/{task_id}/audit, oldest first."""

    entries: list[AuditEntry]


class AttemptPage(Page, frozen=True, kw_only=True):
    """GET /v1/tasks/{task_id}/attempts, oldest first. Large results can make a page shorter than requested."""

    attempts: list[AttemptRecord]
