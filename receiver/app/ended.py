"""Turn a task's stored result into the outcome of an attempt that must not run. No I/O.

Orbit never assigns a task that has a result, unless its database was restored to an older state. The worker then tells
it the result again, instead of calling the task a second time.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.sdk import TaskState
from orbit.sdk.runner.outcome import Code, Crashed, Failed, HandlerOutcome, Returned, Withdrew

ENDED_BEFORE: Final = "ENDED_BEFORE"
"""The error code if the stored event has none, or is gone."""


def repeat_outcome(state: str, result: str | None, event_text: str | None) -> HandlerOutcome:
    """Return the outcome for a view with this state and result, and for its last event."""
    if state == TaskState.SUCCEEDED:
        return Returned(result)
    if state == TaskState.NEEDS_REVIEW:
        return Crashed(Code.HANDLER_CRASHED, ENDED_BEFORE)
    code = ENDED_BEFORE
    with suppress(InvalidJSON, InvalidValue):
        code = Event.parse((event_text or "").encode()).error_code or code
    if state == TaskState.CANCELLED:
        return Withdrew(code, result, asks=True)
    return Failed(code, retryable=False, details=result)
