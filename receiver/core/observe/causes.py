"""Explain our own error codes, such as LEASE_EXPIRED, in a sentence for the dashboard and `receiver tasks`. No I/O.

The *cause* of a failed task is either such a code or the task's own exception, as `Class at file:line`. Only the codes
need an explanation. In the sentences, "it" is the task.
"""

from __future__ import annotations

import re
from typing import Final

from receiver.core.inbox.cause import KEY_MISSING, RESTORE_KEY_ADVICE

_WORKER_LOST: Final = "Its worker was killed, or has lost its connection."
_TIME_LIMIT: Final = "It has reached its time limit."
_ASKED_TO_STOP: Final = "It was asked to stop while it ran."
_WORKER_ENDED_FIRST: Final = "Its worker has ended, or has lost contact with Orbit, before it started."
_NO_KEY: Final = f"The workers that got it lacked an encryption key that it needs. {RESTORE_KEY_ADVICE}"
_MEANINGS: Final = {
    "LEASE_EXPIRED": _WORKER_LOST,
    "LEASE_LOST": _WORKER_LOST,
    "WORKER_STOPPED": "Its worker was stopped while it ran.",
    "EXECUTION_DEADLINE": _TIME_LIMIT,
    "TIME_LIMIT_EXCEEDED": _TIME_LIMIT,
    "CANCEL_REQUESTED": _ASKED_TO_STOP,
    "CANCELLED_UNCONFIRMED": _ASKED_TO_STOP,
    "UNSTARTED_LEASE_EXPIRED": _WORKER_ENDED_FIRST,
    "HANDLER_NOT_CALLED": _WORKER_ENDED_FIRST,
    "DEADLINE_EXCEEDED": "Its time has run out while it waited.",
    "INVALID_PAYLOAD": "Its arguments do not fit its function, so a retry only helps after a deploy.",
    "TASK_NOT_LOADED": "The workers that got it did not have its code.",
    "KEY_MISSING": _NO_KEY,
    "MESSAGE_MISSING": "A restore has lost its arguments.",
    "ENDED_BEFORE": "It had already ended like this before Orbit was restored, so it has not run again.",
    "StaleArguments": (
        "A restore has lost the order of this task, or a replay has given it or an earlier step other values, so its"
        " arguments may name another row. It has not run. If they are still right, retry it. Otherwise, resolve it, and"
        " send a new task."
    ),
    "RowNotBack": (
        "A restore has lost the result that has submitted it, so its arguments may name another row. It has not run."
        " Replay that result, and then retry the task."
    ),
    "RowsNotRolledBack": (
        "It has written a table without rollback, such as MyISAM's, and only those rows have stayed. Undo them, convert"
        " the table to InnoDB, and retry the task."
    ),
    "RESOLVED_AS_FAILED": "A person has found that it has failed.",
    "SIGKILL": "Its process was killed, usually for lack of memory.",
}
# The advice is that of the worker's log, in `receiver.receipts.changed_keys`.
_REVIEW_ADVICE: Final = (
    "If the task's work is done, resolve it as succeeded. If a deploy has renamed a function, added or removed a key,"
    " or moved @once, deploy the earlier code, and retry."
)
_WHOLE_TASK: Final = "the whole task"
_BOTH_WITHOUT_KEY: Final = re.compile(r"AmbiguousCall at (?P<function>.+?) after (?P<committed>.+?), both without")
_NEW_KEY: Final = re.compile(r"AmbiguousCall at (?P<function>.+?) with a new key=")
_REMOVED_KEY: Final = re.compile(r"AmbiguousCall at (?P<function>.+?) without key=, after (?P<committed>.+?) with one")
_CALLBACKS: Final = re.compile(r"AmbiguousCall at (?P<function>.+?) with unfinished on_commit")
_CALLBACKS_ADVICE: Final = (
    "{function} has committed, but its on_commit callbacks have not finished. Do what they have left undone, and retry"
    " the task, which then goes on without them."
)
_CRASH_CODE: Final = re.compile(r"EXIT_\d+|SIG[A-Z0-9]+|HANDLER_CRASHED")


def explain_cause(cause: str) -> str:
    """Return a sentence that explains the cause, or an empty string if the cause speaks for itself."""
    if cause.startswith(KEY_MISSING):  # only our own exception of this name has a key's id after it
        return _NO_KEY
    if call := _BOTH_WITHOUT_KEY.match(cause):
        committed = call["committed"]
        remedy = None if committed == _WHOLE_TASK else _call_first(committed)
        return _explain_review(call["function"], committed, remedy)
    if call := _NEW_KEY.match(cause):
        return _explain_review(call["function"], "a function without a key", _call_first("that function"))
    if call := _REMOVED_KEY.match(cause):
        return _explain_review(call["function"], f"{call['committed']} with a key", f"give {call['function']} a key=")
    if call := _CALLBACKS.match(cause):
        return _CALLBACKS_ADVICE.format_map(call.groupdict())
    code = cause.partition(" at ")[0]
    return _MEANINGS.get(code) or ("Its process has ended while it ran." if _CRASH_CODE.fullmatch(code) else "")


def _explain_review(function: str, committed: str, remedy: str | None) -> str:
    """`remedy` lets both run if they are separate work. There is none after the whole task, which no task can call."""
    reason = f"An earlier attempt has committed {committed}, which may be the same work, so {function} has not run."
    separate = f" If they are separate work, {remedy}, deploy, and retry." if remedy else ""
    return f"{reason} {_REVIEW_ADVICE}{separate}"


def _call_first(committed: str) -> str:
    return f"let the task call {committed} first, or decorate it with @once and give the other its own name and a key="
