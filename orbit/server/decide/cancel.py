"""Decide what a request to cancel does, by the task's state and whether the effect of an attempt is unknown.

| state        | all effects are known      | an effect is unknown                      |
| ------------ | -------------------------- | ----------------------------------------- |
| WAITING      | CANCELLED                  | NEEDS_REVIEW                              |
| LEASED       | CANCELLED, attempt ended   | NEEDS_REVIEW, attempt ended               |
| RUNNING      | the request is stored      | the request is stored                     |
| NEEDS_REVIEW | -                          | the request is stored; a person decides   |
| CANCELLED    | no change                  | -                                         |
| others       | refused                    | -                                         |

A task that is not running ends at once. But if the effect of an attempt is unknown, the task needs review by a person.
A stored request does not change the state, so it has no version and no event. It is visible as `cancel_requested_at`,
the worker is notified, and there are no further attempts. Only a report of the worker makes a running task CANCELLED
(`decide.attempt`). Repeating the request never changes anything.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from enum import Enum
from types import MappingProxyType
from typing import Final

from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.http.tasks import EventType, TaskState
from orbit.protocol.worker.attempt import Decision
from orbit.server.decide.task import Change


class CancelOutcome(Enum):
    """The result of a request to cancel that does not change the state."""

    STORED = "the request is stored"
    KNOWN = "the request is already stored"


CANCEL_REQUESTED: Final = "CANCEL_REQUESTED"
"""The error code of a cancelled task with an unknown effect, and of the attempt that the cancellation ended."""

_CANCELLED: Final = Change(state=TaskState.CANCELLED, event_type=EventType.CANCELLED, cancel_requested=True)
_REVIEW: Final = Change(
    state=TaskState.NEEDS_REVIEW,
    event_type=EventType.NEEDS_REVIEW,
    error_code=CANCEL_REQUESTED,
    cancel_requested=True,
    decision=Decision.RECONCILIATION_REQUIRED,
)

CANCELLING: Final[Mapping[tuple[TaskState, bool], Change | CancelOutcome]] = MappingProxyType(
    {
        (TaskState.WAITING, False): _CANCELLED,
        (TaskState.WAITING, True): _REVIEW,
        (TaskState.LEASED, False): _CANCELLED,
        (TaskState.LEASED, True): _REVIEW,
        (TaskState.RUNNING, False): CancelOutcome.STORED,
        (TaskState.RUNNING, True): CancelOutcome.STORED,
        (TaskState.NEEDS_REVIEW, True): CancelOutcome.STORED,
        (TaskState.CANCELLED, False): CancelOutcome.KNOWN,
    }
)
"""The results by state and `effect_uncertain`. Tasks in other states can no longer be cancelled."""


def cancel(
    state: TaskState, *, effect_uncertain: bool, requested: bool, attempt_id: str | None = None
) -> Change | CancelOutcome:
    """Decide what a request to cancel does. `requested` is true if the task already has a stored request.

    `attempt_id` is the attempt of a LEASED task, which also ends. Raises ApiError STATE_CONFLICT if it is too late.
    """
    if requested:
        return CancelOutcome.KNOWN
    found = CANCELLING.get((state, effect_uncertain))
    if found is None:
        raise ApiError(ErrorCode.STATE_CONFLICT, f"the task is {state.value} and cannot be cancelled any more")
    return replace(found, attempt_id=attempt_id) if isinstance(found, Change) else found
