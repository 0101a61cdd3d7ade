"""What a row of `receiver_revocations` names, and the INSERT that senders execute. No I/O."""

from __future__ import annotations

import hashlib
from datetime import datetime
from typing import Final, Literal, NamedTuple, TypeAlias

TargetKind: TypeAlias = Literal["key", "id", "stamp", "terminate id", "terminate stamp"]
"""A termination also has a row of the last two kinds, so that a later revocation neither undoes nor renews it."""

REVOKED: Final = "REVOKED"
"""The error code of a task that a revocation has kept from running, or has stopped."""

INSERT: Final = (
    "INSERT INTO receiver_revocations (kind, target, queue_id, terminate_signal, revoked_at)"
    " VALUES (%(kind)s, UNHEX(%(target_hex)s), %(queue_id)s, %(terminate_signal)s, UTC_TIMESTAMP(6))"
    " AS new ON DUPLICATE KEY UPDATE revoked_at = new.revoked_at, terminate_signal = new.terminate_signal"
)

_MAX_TARGET_LENGTH: Final = 255


class Target(NamedTuple):
    """What a revocation names: the key of an App's task, or Celery's id or stamp."""

    kind: TargetKind
    text: str


class Revocation(NamedTuple):
    """With a signal, such as SIGTERM, it also stops a running task."""

    revoked_at: datetime
    terminate_signal: str | None

    def covers(self, sent_at: datetime | None, reach_s: float) -> bool:
        """Whether a task is meant. One that was sent more than `reach_s` later only uses the same name again."""
        return sent_at is None or (sent_at - self.revoked_at).total_seconds() <= reach_s


def make_target(kind: TargetKind, text: str) -> Target:
    """Return a target that fits into its column. Stored rows have this form, so it may never change."""
    if len(text) > _MAX_TARGET_LENGTH:
        text = hashlib.sha256(text.encode()).hexdigest()
    return Target(kind, text)


def insert_parameters(target: Target, queue_id: str, terminate_signal: str | None = None) -> dict[str, str | None]:
    """Return the parameters of `INSERT`."""
    return {
        "kind": target.kind,
        # As hexadecimal digits, no character set of the application's connection can change it.
        "target_hex": target.text.encode().hex(),
        "queue_id": queue_id,
        "terminate_signal": terminate_signal,
    }
