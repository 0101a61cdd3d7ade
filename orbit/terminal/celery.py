"""Print a task together with what Celery knows of it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from orbit.protocol.celery import status_of
from orbit.runtime.output import write_lines
from orbit.terminal.lines import Members, at_end, members, printable, word

if TYPE_CHECKING:
    from orbit.protocol.http.celery import CeleryHistory
    from orbit.protocol.http.tasks import TaskSummary
    from orbit.terminal.printer import Printer


def print_with_history(out: Printer, task: Members, history: CeleryHistory | None) -> None:
    """Print one line for a program, with the history last. People get a table of the runs and the traceback below.

    Only the task's `worker` follows the history, because programs rely on the order of a line, and it is newer.
    """
    if history is None:
        out.members(task)
        return
    given = task | {"celery_id": word(history.celery_id)} | members(history.call)
    runs = [run_of(summary) for summary in history.tasks]
    traceback = ""
    if failure := history.failure:
        given |= {"last_exception": word(failure.exception), "last_message": word(failure.message)}
        traceback = failure.traceback
    if not out.for_people:
        given["history"] = msgspec.Raw(msgspec.json.encode(runs))
        out.members(at_end(given | ({"last_traceback": word(traceback)} if traceback else {}), "worker"))
        return
    out.members(given)
    write_lines("")
    with out.table():
        for run in runs:
            out.members(run)
    if traceback:
        write_lines("\n".join(["", *map(printable, traceback.splitlines())]))


def run_of(task: TaskSummary) -> Members:
    """Return one task of a history."""
    status = status_of(task.state, task.error_code or task.cause, task.uncommitted)
    cause = {"cause": word(task.cause)} if task.cause else {}
    worker = {"worker": word(task.worker)} if task.worker else {}
    return {
        "task_id": word(task.task_id),
        "status": word(status),
        **cause,
        "created_at": word(task.created_at),
        **worker,
    }
