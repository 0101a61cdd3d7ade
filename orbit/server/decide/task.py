"""The states of a task and their changes. No I/O.

The ledger writes the changes that are decided here and in `decide.attempt`, `decide.cancel` and `decide.recovery`.

    submit ──▶ WAITING ──claim──▶ LEASED ──start──▶ RUNNING
                  │ ▲                │                 │
                  │ └───requeued─────┼─────────────────┤ the attempt's end: `decide.attempt`
                  │                  │                 ▼
                  └──────cancel──────┴──▶    SUCCEEDED FAILED CANCELLED NEEDS_REVIEW
                                                  ▲      ▲        ▲         │
                                                  └──────┴────────┴─────────┘ a person: `decide.recovery`
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from types import MappingProxyType
from typing import Final

from orbit.protocol.http.tasks import EventType, TaskState
from orbit.protocol.worker.attempt import Decision


class Action(StrEnum):
    """The actions on a task."""

    SUBMIT = "submit"
    CLAIM = "claim"
    START = "start"


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """One change of a task. It causes one new version and one event.

    - `result`: canonical JSON text.
    - `effect_uncertain`: None does not change the value of the task.
    - `cancel_requested`: the change is the result of a request to cancel.
    - `attempt_id`: the attempt that was assigned, started or ended.
    - `claims`: the change uses up one of the task's attempts.
    - `delay_ms`, `available_at`: only when the task goes back to WAITING.
    - `node`: the node that decided this without a report of a worker.
    - `receipts`: what the worker's success says about its rows; see `orbit.protocol.receipts`.
    """

    state: TaskState
    event_type: EventType
    result: str | None = field(default=None, repr=False)
    error_code: str | None = None
    effect_uncertain: bool | None = None
    cancel_requested: bool = False
    attempt_id: str | None = None
    claims: bool = False
    decision: Decision | None = None
    delay_ms: int | None = None
    available_at: datetime | None = None
    node: str | None = None
    receipts: str | None = None


TRANSITIONS: Final[Mapping[tuple[TaskState | None, Action], Change]] = MappingProxyType(
    {
        (None, Action.SUBMIT): Change(state=TaskState.WAITING, event_type=EventType.SUBMITTED),
        (TaskState.WAITING, Action.CLAIM): Change(state=TaskState.LEASED, event_type=EventType.LEASED, claims=True),
        (TaskState.LEASED, Action.START): Change(state=TaskState.RUNNING, event_type=EventType.STARTED),
    }
)
"""All changes before the end of an attempt. None means that the task does not exist yet."""

COMPLETED: Final = frozenset({TaskState.SUCCEEDED, TaskState.FAILED, TaskState.CANCELLED})
"""The final states. NEEDS_REVIEW is not final, because it waits for a person."""


def submit() -> Change:
    """Return the change that creates a task."""
    return TRANSITIONS[None, Action.SUBMIT]


def claim(attempt_id: str) -> Change:
    """Return the change that assigns a WAITING task."""
    return replace(TRANSITIONS[TaskState.WAITING, Action.CLAIM], attempt_id=attempt_id)


def start(attempt_id: str) -> Change:
    """Return the change that starts a task."""
    return replace(TRANSITIONS[TaskState.LEASED, Action.START], attempt_id=attempt_id)
