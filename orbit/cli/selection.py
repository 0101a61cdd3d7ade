"""Choose tasks by handler, cause and time. A list and a repair share this, so that both mean the same tasks."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Final

import click
from msgspec import UNSET

from orbit.cli.run import F, Failed
from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import parse_time
from orbit.sdk import HTTPError, OrbitClient, TaskPage, TaskState, TaskSummary
from orbit.terminal.times import Since

RETRIABLE: Final = (TaskState.NEEDS_REVIEW, TaskState.FAILED, TaskState.CANCELLED)
TOO_OLD: Final = "Orbit's node is too old to tell the causes of tasks and which were retried; upgrade it"

_OPTIONS: Final = (
    click.option("--handler", metavar="NAME", help="Only the tasks of this handler."),
    click.option("--cause", metavar="TEXT", help='Only those with this cause, or with this part before its " at ".'),
    click.option(
        "--since",
        type=Since(),
        help="Only those that got their state from this time on (UTC without an offset), or of this age: 12h.",
    ),
)


def selection_options(command: F) -> F:
    """Add the options for the members of a Selection to a command."""
    for add in reversed(_OPTIONS):
        command = add(command)
    return command


@dataclass(frozen=True, slots=True)
class Selection:
    """The conditions for a task. None accepts every task."""

    handler: str | None = None
    cause: str | None = None
    since: datetime | None = None

    def has(self, task: TaskSummary) -> bool:
        """Return whether a task meets all conditions. Raises Failed if the node does not tell."""
        if self.cause is not None:
            require_newer_node(task)
        recent = self.since is None or parse_time(task.updated_at, "updated_at") >= self.since
        return recent and self.has_group(task.handler, task.cause or None)

    def has_group(self, handler: str, cause: str | None) -> bool:
        """Return whether tasks with this handler and cause meet the conditions other than the time."""
        names = () if cause is None else (cause, cause.partition(" at ")[0])
        return self.handler in (None, handler) and self.cause in (None, *names)

    async def page(self, client: OrbitClient, state: TaskState, after: str | None, limit: int) -> TaskPage:
        """Read a page of the tasks in a state. The caller must still check each with `has`."""
        try:
            return await client.list_tasks(state, after=after, limit=limit, since=self.since)
        except HTTPError as error:
            if self.since is None or error.code != ErrorCode.INVALID_ARGUMENT:
                raise
        # An older node refuses the parameter, which only saves reading the earlier tasks.
        return await client.list_tasks(state, after=after, limit=limit)


def was_retried(task: TaskSummary) -> bool:
    """Return whether a retry has replaced a task. Raises Failed if the node does not tell."""
    require_newer_node(task)
    return task.retried is True


def require_newer_node(task: TaskSummary) -> None:
    """Raise Failed if this task comes from a node that sends neither `cause` nor `retried`."""
    if task.state in RETRIABLE and task.retried is UNSET:
        raise Failed(TOO_OLD)
