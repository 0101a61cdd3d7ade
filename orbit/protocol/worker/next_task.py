"""A task that was assigned and started in the transaction of a report with `start_next`, or in that of task.submit."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from orbit.protocol.errors import InvalidValue
from orbit.protocol.session.body import INLINE, Body
from orbit.protocol.worker.assignment import AssignedTask
from orbit.protocol.worker.attempt import Attempt, CommandResult, Disposition, Operation


@dataclass(frozen=True, slots=True, kw_only=True)
class NextTask(Body):
    """`start` is what task.start would have answered. As there, only its lease permits the handler to run."""

    task: AssignedTask
    attempt: Attempt
    start: CommandResult

    def _check(self, path: str) -> None:
        if self.attempt.task_id != self.task.task_id:
            raise InvalidValue(f"{path}.attempt.task_id", "must be the id of the task")
        if (self.start.receipt.operation, self.start.receipt.identity) != (Operation.START, self.attempt.identity):
            raise InvalidValue(f"{path}.start.receipt", "must belong to the start of the attempt")


@dataclass(frozen=True, slots=True, kw_only=True)
class ResultWithNext(Body):
    """On the wire, this is the report's own result with the further member `next`."""

    result: Annotated[CommandResult, INLINE]
    next: NextTask

    def _check(self, path: str) -> None:
        if self.result.disposition is not Disposition.APPLIED:
            raise InvalidValue(f"{path}.next", "is only allowed with APPLIED")
