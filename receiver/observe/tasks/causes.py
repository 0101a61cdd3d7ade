"""Say in plain words what a cause means that is a code of ours, and not the task's own exception. No I/O."""

from __future__ import annotations

import re
from typing import Final

from receiver.encryption.cipher import RESTORE_KEY_ADVICE, KeyMissing

_LOST: Final = "Its worker was killed, or has lost its connection."
_TOO_LONG: Final = "It has reached its time limit."
_STOPPED: Final = "It was asked to stop while it ran."
_NOT_IN_TIME: Final = "Its worker has ended before it started."
_NO_KEY: Final = f"The workers that got it lacked an encryption key that it needs. {RESTORE_KEY_ADVICE}"
_MEANINGS: Final = {
    "LEASE_EXPIRED": _LOST,
    "LEASE_LOST": _LOST,
    "WORKER_STOPPED": "Its worker was stopped while it ran.",
    "EXECUTION_DEADLINE": _TOO_LONG,
    "TIME_LIMIT_EXCEEDED": _TOO_LONG,
    "CANCEL_REQUESTED": _STOPPED,
    "CANCELLED_UNCONFIRMED": _STOPPED,
    "UNSTARTED_LEASE_EXPIRED": _NOT_IN_TIME,
    "HANDLER_NOT_CALLED": _NOT_IN_TIME,
    "DEADLINE_EXCEEDED": "Its time has run out while it waited.",
    "INVALID_PAYLOAD": "Its arguments do not fit its function, so a retry only helps after a deploy.",
    "TASK_NOT_LOADED": "The workers that got it did not have its code.",
    "KEY_MISSING": _NO_KEY,
    "MESSAGE_MISSING": "A restore has lost its arguments.",
    "RESOLVED_AS_FAILED": "A person has found that it has failed.",
    "SIGKILL": "Its process was killed, usually for lack of memory.",
}
_CRASH: Final = re.compile(r"EXIT_\d+|SIG[A-Z0-9]+|HANDLER_CRASHED")


def meaning_of(cause: str) -> str:
    """Return a sentence, or an empty text if the cause speaks for itself."""
    if cause.startswith(f"{KeyMissing.__name__}("):  # only ours has the id of a key
        return _NO_KEY
    code = cause.partition(" at ")[0]
    return _MEANINGS.get(code) or ("Its process has ended while it ran." if _CRASH.fullmatch(code) else "")
