"""`TaskResult`, which an application gets from `task.result(key)`. No I/O.

It is built from the rows of the query in `receiver.records.outbox.progress`: the task's row in the outbox, joined with
its last stored result.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar

from receiver.records.outbox.progress import furthest_progress
from receiver.records.outbox.successors import RESUBMITTED

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from orbit.protocol.events.event import Event

R = TypeVar("R")

TaskResultState = Literal["PENDING", "SUCCEEDED", "FAILED", "CANCELLED", "NEEDS_REVIEW", "REFUSED", "DISCARDED"]


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskResult(Generic[R]):
    """What the application's own tables say about a task.

    A PENDING task has no stored result yet; it may wait, or run. REFUSED and DISCARDED are states of the outbox.
    `result` is what the function has returned, and None in any other state than SUCCEEDED.
    """

    key: str
    state: TaskResultState
    result: R | None = field(default=None, repr=False)
    error_code: str | None = None
    task_id: str | None = None


def build_task_result(key: str, rows: Iterable[Sequence[Any]], decode: Callable[[Event], R]) -> TaskResult[R] | None:
    """Build the result from the rows of the query, or return None if the key is unknown.

    `decode` turns the event of a success into the function's return value. Its exceptions are raised.
    """
    if (progress := furthest_progress(rows)) is None:
        return None
    state: Any = progress.state.upper() if progress.is_set_aside else "PENDING"
    result = error_code = None
    if progress.reason != RESUBMITTED and (event := progress.event) is not None:
        state, error_code = event.state, event.error_code
        result = decode(event) if state == "SUCCEEDED" and progress.result is not None else None
    return TaskResult(key=key, state=state, result=result, error_code=error_code, task_id=progress.task_id)
