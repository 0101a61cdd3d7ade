"""A worker's own submission, whose transaction can also assign the task to that worker and start it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from orbit.protocol.errors import InvalidValue
from orbit.protocol.session.body import ID, KEY, TRACE, Body, Member
from orbit.protocol.trace import TraceContext
from orbit.protocol.worker.next_task import NextTask


def _read_task(value: object, path: str) -> str:
    if not isinstance(value, str):
        raise InvalidValue(path, "must be a string with the JSON of a task")
    return value


@dataclass(frozen=True, slots=True, kw_only=True)
class Submit(Body):
    """The body of task.submit. `task` is the body of POST /v1/tasks as a text, so that its payload stays as it is."""

    operation_key: Annotated[str, KEY]
    task: Annotated[str, Member(_read_task)] = field(repr=False)
    trace: Annotated[TraceContext | None, TRACE] = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Recall(Body):
    """The body of task.recall, which asks what the task.submit with this message id has started. It changes nothing."""

    message_id: Annotated[str, ID]


@dataclass(frozen=True, slots=True, kw_only=True)
class Submitted(Body):
    """The answer to task.submit, with the task of its key. It has `next` if this request has started that task."""

    operation_key: Annotated[str, KEY]
    task_id: Annotated[str, ID]
    next: NextTask | None = None

    def _check(self, path: str) -> None:
        if self.next is not None and self.next.task.task_id != self.task_id:
            raise InvalidValue(f"{path}.next.task.task_id", "must be the id of the submitted task")


@dataclass(frozen=True, slots=True, kw_only=True)
class Recalled(Body):
    """The answer to task.recall, with its `message_id`. It has `next` if that submission has started its task."""

    message_id: Annotated[str, ID]
    next: NextTask | None = None
