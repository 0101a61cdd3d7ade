"""The texts in the outbox's column `reason` that mark the tasks which a replay has submitted again. No I/O.

A replay calls a result function again for a result that was already acknowledged. That function has run before, so
Orbit should already have the tasks that it submits. If Orbit lacks one, the first call may have sent the same work
under another idempotency key, and sending it now would run it twice.

So the outbox row of such a task is written in the state `refused`. The relay leaves that state alone in all releases.
The replay then asks Orbit whether it has the task (`receiver.flows.derived_tasks`). The row's `reason` says how far
that has come. Stored rows have these texts, so they may not change.
"""

from typing import Final

_REASON_PREFIX: Final = "made by the replay of task "
UNCHECKED: Final = "it is not compared with Orbit yet"
"""The end of the reason until the row is compared. If that does not find the task, one of the next two replaces it."""
UNKNOWN_TO_ORBIT: Final = "Orbit does not know its key, but the same work may have run under another"
NO_PERMISSION: Final = "the credential lacks tasks:read, so it is not known whether Orbit has its key"
_RERUN_PREFIX: Final = "a restore has lost what once has written in task "
"""Begins the reason of a row that would run such a task again; see `receiver.receipts.lost_rows`."""
DOUBTFUL_ARGUMENTS: Final = "; its arguments may name another row by now, so check them, and retry it by its key"
"""Ends the reason of such a row if an earlier task is unsettled, which may have given it an id."""


def rerun_reason(task_id: str) -> str:
    return f"{_RERUN_PREFIX}{task_id}"


def is_rerun(reason: str | None) -> bool:
    return reason is not None and reason.startswith(_RERUN_PREFIX)


def unchecked_reason(task_id: str) -> str:
    return f"{_REASON_PREFIX}{task_id}; {UNCHECKED}"


def is_unchecked(reason: str | None) -> bool:
    """Whether a refused row only waits for its replay to compare it with Orbit."""
    return reason is not None and reason.startswith(_REASON_PREFIX) and reason.endswith(UNCHECKED)


def is_held(reason: str | None) -> bool:
    """Whether a replay could not find a refused row in Orbit, and has left the decision to an operator."""
    return reason is not None and reason.startswith(_REASON_PREFIX) and not reason.endswith(UNCHECKED)
