"""Compute the digests by which Orbit recognises an operation key after its task is removed. No SQL, no clock.

They show neither the key nor the payload. Each includes the key, so a payload can only be guessed together with its
key. They are stored for ever, so none of this may change.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.json import strict
from orbit.protocol.keys import ARGUMENTS_LABEL

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime

SUBMIT: Final = "tasks.submit"
RUN: Final = "tasks.run"
KINDS: Final = (SUBMIT, RUN)
"""The kinds of operations that would create a task again. All others name a task, which is then not found."""


def key_digest(namespace_id: str, application_id: str, kind: str, operation_key: str) -> str:
    """Return the digest of a receipt's primary key."""
    return _digest(namespace_id, application_id, kind, operation_key)[:32]


def payload_digests(key: str, queue_id: str, handler: str, payload: bytes, labels: Mapping[str, str]) -> list[str]:
    """Return the digests of a submitted task's work. The first is stored, and a repetition must have it among its own.

    Options do not count, because an application may have changed them since.
    """
    canonical = strict.canonical(strict.parse(payload, max_bytes=len(payload))).decode()
    forms = [*labels.get(ARGUMENTS_LABEL, "").split(), canonical]
    return [_digest(key, queue_id, handler, form)[:16] for form in forms]


def run_digest(key: str, content_sha256: str) -> str:
    """Return the same for the run of a schedule, whose content is the schedule's name."""
    return _digest(key, content_sha256)[:16]


class Span(NamedTuple):
    """The first and the last planned time of a schedule's removed tasks."""

    first: datetime
    last: datetime
    last_task_id: str

    @classmethod
    def of(cls, planned: datetime, task_id: str) -> Span:
        return cls(planned, planned, task_id)

    def joined(self, other: Span) -> Span:
        return max(self, other, key=lambda span: span.last)._replace(first=min(self.first, other.first))

    def has(self, planned: datetime) -> bool:
        return self.first <= planned <= self.last


def span_digest(namespace_id: str, application_id: str, queue_id: str, key: str) -> str:
    """Return the digest under which the `Span` of an occurrence's schedule is kept."""
    return _digest(namespace_id, application_id, "schedule.span", queue_id, key.partition("@")[0])[:32]


def exemption_digest(namespace_id: str, application_id: str, queue_id: str, key: str) -> str:
    """Return the digest under which an occurrence is kept that an operator has taken out of its span."""
    return _digest(namespace_id, application_id, "schedule.exemption", queue_id, key)[:32]


def _digest(*parts: str) -> str:
    return hashlib.sha256("\n".join(parts).encode()).hexdigest()
