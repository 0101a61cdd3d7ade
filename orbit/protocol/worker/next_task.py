"""A task that was assigned and started in the transaction of a report with `start_next`, or in that of task.submit."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.members import read_object
from orbit.protocol.worker.assignment import AssignedTask
from orbit.protocol.worker.attempt import Attempt, CommandResult, Disposition, Operation


@dataclass(frozen=True, slots=True, kw_only=True)
class NextTask:
    """`start` is what task.start would have answered. As there, only its lease permits the handler to run."""

    task: AssignedTask
    attempt: Attempt
    start: CommandResult

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"task", "attempt", "start"}), lenient=lenient)
        task = AssignedTask.parse(members["task"], f"{path}.task", lenient=lenient)
        attempt = Attempt.parse(members["attempt"], f"{path}.attempt", lenient=lenient)
        start = CommandResult.parse(members["start"], f"{path}.start", lenient=lenient)
        if attempt.task_id != task.task_id:
            raise InvalidValue(f"{path}.attempt.task_id", "must be the id of the task")
        if (start.receipt.operation, start.receipt.identity) != (Operation.START, attempt.identity):
            raise InvalidValue(f"{path}.start.receipt", "must belong to the start of the attempt")
        return cls(task=task, attempt=attempt, start=start)

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire, with the secret and the payload."""
        return {"task": self.task.to_body(), "attempt": self.attempt.to_body(), "start": self.start.to_body()}


@dataclass(frozen=True, slots=True, kw_only=True)
class ResultWithNext:
    """On the wire, this is the report's own result with the further member `next`."""

    result: CommandResult
    next: NextTask

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = dict(read_object(body, path, frozenset({"next"}), lenient=True))
        next_task = NextTask.parse(members.pop("next"), f"{path}.next", lenient=lenient)
        result = CommandResult.parse(members, path, lenient=lenient)
        if result.disposition is not Disposition.APPLIED:
            raise InvalidValue(f"{path}.next", "is only allowed with APPLIED")
        return cls(result=result, next=next_task)

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return self.result.to_body() | {"next": self.next.to_body()}
