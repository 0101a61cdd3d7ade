"""`TaskResult`, which an application gets from `task.result(key)`. No I/O."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar

from receiver.core.records.outbox.states import ALREADY_DONE
from receiver.core.records.outbox.successors import RESUBMITTED
from receiver.outbox.records.progress import furthest_progress

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from orbit.protocol.events.event import Event

R = TypeVar("R")

TaskResultState = Literal[
    "PENDING", "SUCCEEDED", "FAILED", "CANCELLED", "NEEDS_REVIEW", "REFUSED", "DISCARDED", "REMOVED"
]


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskResult(Generic[R]):
    """What the application's own tables say about a task.

    A PENDING task has no stored result yet; it may wait, or run. REFUSED and DISCARDED mean that its row in the outbox
    is not being submitted: a refused row waits for an operator's decision, and a discarded one was given up. REMOVED
    means that the key came again after retention had removed its successful task, and with it the result.

    `result` is what the function has returned, and None in any other state than SUCCEEDED.
    """

    key: str
    state: TaskResultState
    result: R | None = field(default=None, repr=False)
    error_code: str | None = None
    task_id: str | None = None


def build_task_result(key: str, rows: Iterable[Sequence[Any]], decode: Callable[[Event], R]) -> TaskResult[R] | None:
    """Return None if the key is unknown. The exceptions of `decode` are raised."""
    if (progress := furthest_progress(rows)) is None:
        return None
    if progress.reason == ALREADY_DONE:
        return TaskResult(key=key, state="REMOVED")
    state: Any = progress.state.upper() if progress.is_set_aside else "PENDING"
    result = error_code = None
    # With RESUBMITTED, an operator has sent the work again as a new task. The stored result is then the old task's, and
    # does not count.
    if progress.reason != RESUBMITTED and (event := progress.event) is not None:
        state, error_code = event.state, event.error_code
        result = decode(event) if state == "SUCCEEDED" and progress.result is not None else None
    return TaskResult(key=key, state=state, result=result, error_code=error_code, task_id=progress.task_id)
