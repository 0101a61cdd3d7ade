"""A worker's own submission, whose transaction can also assign the task to that worker and start it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.members import read_object
from orbit.protocol.json.values import parse_id, parse_key
from orbit.protocol.trace import MEMBERS, TraceContext
from orbit.protocol.worker.next_task import NextTask

_NEXT: Final = frozenset({"next"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Submit:
    """The body of task.submit. `task` is the body of POST /v1/tasks as a text, so that its payload stays as it is."""

    operation_key: str
    task: str = field(repr=False)
    trace: TraceContext | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"operation_key", "task"}), MEMBERS, lenient=lenient)
        if not isinstance(task := members["task"], str):
            raise InvalidValue(f"{path}.task", "must be a string with the JSON of a task")
        key = parse_key(members["operation_key"], f"{path}.operation_key")
        return cls(operation_key=key, task=task, trace=TraceContext.of_members(members, path))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire, with the payload."""
        trace = {} if self.trace is None else self.trace.to_members()
        return {"operation_key": self.operation_key, "task": self.task, **trace}


@dataclass(frozen=True, slots=True, kw_only=True)
class Recall:
    """The body of task.recall, which asks what the task.submit with this message id has started. It changes nothing."""

    message_id: str

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"message_id"}), lenient=lenient)
        return cls(message_id=parse_id(members["message_id"], f"{path}.message_id"))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {"message_id": self.message_id}


@dataclass(frozen=True, slots=True, kw_only=True)
class Submitted:
    """The answer to task.submit, with the task of its key. It has `next` if this request has started that task."""

    operation_key: str
    task_id: str
    next: NextTask | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"operation_key", "task_id"}), _NEXT, lenient=lenient)
        key = parse_key(members["operation_key"], f"{path}.operation_key")
        task_id, started = parse_id(members["task_id"], f"{path}.task_id"), _next_in(members, path, lenient=lenient)
        if started is not None and started.task.task_id != task_id:
            raise InvalidValue(f"{path}.next.task.task_id", "must be the id of the submitted task")
        return cls(operation_key=key, task_id=task_id, next=started)

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire, with the secret and the payload."""
        return {"operation_key": self.operation_key, "task_id": self.task_id, **_member_of(self.next)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Recalled:
    """The answer to task.recall, with its `message_id`. It has `next` if that submission has started its task."""

    message_id: str
    next: NextTask | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"message_id"}), _NEXT, lenient=lenient)
        message_id = parse_id(members["message_id"], f"{path}.message_id")
        return cls(message_id=message_id, next=_next_in(members, path, lenient=lenient))

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire, with the secret and the payload."""
        return {"message_id": self.message_id, **_member_of(self.next)}


def _next_in(members: Mapping[str, Any], path: str, *, lenient: bool) -> NextTask | None:
    return NextTask.parse(members["next"], f"{path}.next", lenient=lenient) if "next" in members else None


def _member_of(started: NextTask | None) -> dict[str, Any]:
    return {} if started is None else {"next": started.to_body()}
