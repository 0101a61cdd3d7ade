"""The rows of `receiver_revocations`, which lists the tasks that must not run, and a sender's INSERT. No I/O.

A row commits with the transaction of the caller that revokes a task, and a worker looks it up before it calls a task. A
cancellation in Orbit would not do. It cannot join the caller's transaction, and Orbit may not have the task yet: it can
still be in the outbox, or be a retry or a later step of a chain.

A row has no state. It applies to tasks that were sent before its `revoked_at`, and for Celery also to some later ones;
see `Revocation.covers`. Another revocation of the same target renews that time, and pruning deletes old rows.
"""

from __future__ import annotations

import hashlib
from datetime import datetime
from typing import Final, Literal, NamedTuple, TypeAlias

TargetKind: TypeAlias = Literal["key", "id", "stamp", "terminate id", "terminate stamp"]
"""What a target's text is: the idempotency key of an App's task, or a Celery task's id or stamped header.
`revoke(terminate=True)` also writes a second row, of the kind "terminate id" or "terminate stamp". A later plain
`revoke()` overwrites the signal and the time of the first row, but must neither undo nor repeat the termination."""

REVOKED: Final = "REVOKED"
"""The error code of a task that a revocation has kept from running, or has stopped."""

INSERT: Final = (
    "INSERT INTO receiver_revocations (kind, target, queue_id, terminate_signal, revoked_at)"
    " VALUES (%(kind)s, UNHEX(%(target_hex)s), %(queue_id)s, %(terminate_signal)s, UTC_TIMESTAMP(6))"
    " AS new ON DUPLICATE KEY UPDATE revoked_at = new.revoked_at, terminate_signal = new.terminate_signal"
)

COMMITTED: Final = "committed"
"""In place of a signal, this marks a row that only stops the workers of 0.14.0; see `receiver.exactly_once`."""
MARK_COMMITTED: Final = (
    "INSERT INTO receiver_revocations (kind, target, queue_id, terminate_signal, revoked_at)"
    " VALUES (%(kind)s, UNHEX(%(target_hex)s), %(queue_id)s, %(terminate_signal)s,"
    " UTC_TIMESTAMP(6) - INTERVAL %(reach_s)s SECOND) AS new ON DUPLICATE KEY UPDATE revoked_at ="
    " IF(receiver_revocations.terminate_signal = new.terminate_signal, new.revoked_at, receiver_revocations.revoked_at)"
)
"""The row is backdated by `reach_s`, so that it covers no task that is sent later."""

_MAX_TARGET_LENGTH: Final = 255


class Target(NamedTuple):
    kind: TargetKind
    text: str


class Revocation(NamedTuple):
    """With a `terminate_signal`, such as SIGTERM, a revocation also stops a running task."""

    revoked_at: datetime
    terminate_signal: str | None

    def covers(self, sent_at: datetime | None, reach_s: float) -> bool:
        """Whether this applies to a task that was sent at `sent_at`.

        A revocation also applies to a task that is sent up to `reach_s` seconds after it. A task that is sent later
        than that is a new one, which only reuses the id or the key.
        """
        return sent_at is None or (sent_at - self.revoked_at).total_seconds() <= reach_s


def make_target(kind: TargetKind, text: str) -> Target:
    """Return a target that fits into its column. Stored rows have this format, so it may never change."""
    if len(text) > _MAX_TARGET_LENGTH:
        text = hashlib.sha256(text.encode()).hexdigest()
    return Target(kind, text)


def insert_parameters(target: Target, queue_id: str, terminate_signal: str | None = None) -> dict[str, str | None]:
    return {
        "kind": target.kind,
        # As hexadecimal digits, no character set of the application's connection can change it.
        "target_hex": target.text.encode().hex(),
        "queue_id": queue_id,
        "terminate_signal": terminate_signal,
    }


def committed_parameters(target: Target, queue_id: str, *, reach_s: float) -> dict[str, object]:
    return {**insert_parameters(target, queue_id, COMMITTED), "reach_s": reach_s}
