"""Decide what a person may do with a task that Orbit cannot finish. No SQL, no clock.

| state                    | resolve                          | retry                    |
| ------------------------ | -------------------------------- | ------------------------ |
| NEEDS_REVIEW             | SUCCEEDED, FAILED or CANCELLED   | creates a new task       |
| FAILED, CANCELLED        | refused                          | creates a new task       |
| SUCCEEDED                | refused                          | refused                  |
| WAITING, LEASED, RUNNING | refused                          | refused                  |

A retry does not change the old task. A resolution removes `effect_uncertain`, because it says what the effect was.
`family` has further conditions for a retry and for SUCCEEDED.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from orbit.protocol.errors import ApiError, ErrorCode, InvalidValue
from orbit.protocol.http.tasks import EventType, Resolution, ResolveTask, TaskState
from orbit.protocol.json import strict
from orbit.protocol.result import check_numbers, result_text
from orbit.server.decide.task import Change

if TYPE_CHECKING:
    from orbit.protocol.limits import Limits

RESOLVED: Final[Mapping[Resolution, tuple[TaskState, EventType]]] = MappingProxyType(
    {
        Resolution.SUCCEEDED: (TaskState.SUCCEEDED, EventType.SUCCEEDED),
        Resolution.FAILED: (TaskState.FAILED, EventType.FAILED),
        Resolution.CANCELLED: (TaskState.CANCELLED, EventType.CANCELLED),
    }
)
RETRIED: Final = frozenset({TaskState.NEEDS_REVIEW, TaskState.FAILED, TaskState.CANCELLED})
"""States in which a task can be retried as a new one."""


def check(request: ResolveTask) -> None:
    """Check that the members are allowed with the outcome. Raises InvalidValue."""
    if request.result is not UNSET and request.outcome is not Resolution.SUCCEEDED:
        raise InvalidValue("result", "is only allowed with SUCCEEDED")
    if request.error_code is UNSET and request.outcome is Resolution.FAILED:
        raise InvalidValue("error_code", "is required with FAILED")
    if request.error_code is not UNSET and request.outcome is Resolution.SUCCEEDED:
        raise InvalidValue("error_code", "is not allowed with SUCCEEDED")


def result(request: ResolveTask, limits: Limits) -> str | None:
    """Return the canonical text of the result, with the same rules as for a worker's result. Raises InvalidValue."""
    if request.result is UNSET:
        return None
    text = result_text(request.result)
    check_numbers(text, limits, "result")
    return text


def evidence(request: ResolveTask, limits: Limits) -> str:
    """Return the canonical text of the evidence, a non-empty text or an object. Raises InvalidValue, InvalidJSON."""
    data = bytes(request.evidence)
    value = strict.parse(data, max_bytes=len(data))
    if not isinstance(value, str | dict) or not value:
        raise InvalidValue("evidence", "must be a text or an object, and not empty")
    if strict.depth(value) > limits.content_depth:
        raise InvalidValue("evidence", f"must not nest deeper than {limits.content_depth} levels")
    strict.number_bounds(value, limits, "evidence")
    text = strict.canonical(value)
    if len(text) > limits.evidence_bytes:
        raise InvalidValue("evidence", f"must not exceed {limits.evidence_bytes} bytes")
    return text.decode()


def resolve(state: TaskState, request: ResolveTask, given: str | None) -> Change:
    """Decide what a resolution does. `given` is the result's canonical text. Raises ApiError STATE_CONFLICT."""
    if state is not TaskState.NEEDS_REVIEW:
        raise ApiError(ErrorCode.STATE_CONFLICT, f"the task is {state.value}; only NEEDS_REVIEW can be resolved")
    resolved, event_type = RESOLVED[request.outcome]
    return Change(
        state=resolved,
        event_type=event_type,
        result=given,
        error_code=None if request.error_code is UNSET else request.error_code,
        effect_uncertain=False,
    )


def retry(state: TaskState) -> None:
    """Raise ApiError STATE_CONFLICT unless the task can be retried."""
    if state not in RETRIED:
        raise ApiError(
            ErrorCode.STATE_CONFLICT,
            f"the task is {state.value}; only NEEDS_REVIEW, FAILED and CANCELLED can be retried",
        )


def latest_start(now: datetime, created_at: datetime, latest_start_at: datetime | None) -> datetime | None:
    """Return the latest start of a retried task. The time after its submission is the same as for the old task."""
    if latest_start_at is None:
        return None
    try:
        return now + (latest_start_at - created_at)
    except OverflowError:
        # The new time would be outside of the calendar, so keep the old one, which has the same effect.
        return latest_start_at
