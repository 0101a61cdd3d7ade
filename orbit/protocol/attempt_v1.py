"""An import path of release a225e8d, kept for its programs. New programs import from `orbit.sdk`."""

from orbit.protocol.worker.attempt import (
    RECEIPTS,
    Attempt,
    AttemptState,
    CommandResult,
    Decision,
    Disposition,
    Finish,
    Lease,
    OfAttempt,
    Operation,
    Outcome,
    Receipt,
)

__all__ = [
    "RECEIPTS",
    "Attempt",
    "AttemptState",
    "CommandResult",
    "Decision",
    "Disposition",
    "Finish",
    "Lease",
    "OfAttempt",
    "Operation",
    "Outcome",
    "Receipt",
]
