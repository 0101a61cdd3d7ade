"""Choose tasks by handler, cause and time. A list and a repair share this, so that both mean the same tasks."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime
from typing import Final, NamedTuple, Self

import click

from orbit.cli.run import once
from orbit.protocol.celery_names import CARRIERS, TASK_LABEL, name_of
from orbit.protocol.http.causes import readable
from orbit.protocol.json.values import parse_time
from orbit.sdk import OrbitClient, TaskCause, TaskPage, TaskState, TaskSummary
from orbit.terminal.options import option_group
from orbit.terminal.times import Since

RETRIABLE: Final = (TaskState.NEEDS_REVIEW, TaskState.FAILED, TaskState.CANCELLED)

_LINE_NUMBER: Final = re.compile(r"(:[0-9]+)+$")
selection_options: Final = option_group(
    click.option(
        "--handler",
        "handlers",
        metavar="NAME",
        multiple=True,
        help="Only this task type or Celery task; repeat it for several.",
    ),
    click.option(
        "--cause",
        "causes",
        metavar="TEXT",
        multiple=True,
        callback=lambda _, __, given: tuple(map(readable, given)),  # it may be copied from a stored report
        help="Only those with this cause, such as 'KeyError at shop.py:14', 'KeyError at shop.py' or KeyError, or with"
        " this error code; repeat it for several. A cause that no searched task has gives the exit code 1.",
    ),
    click.option("--exact", is_flag=True, help="Compare --cause only with the whole cause."),
    click.option(
        "--since",
        type=Since(),
        multiple=True,
        callback=once,
        help="Only those that got their state from this time on (UTC without an offset), or of this age: 12h.",
    ),
)
"""The options for the members of a Selection."""


class Kind(NamedTuple):
    """What --handler and --cause look at, of one task or of a counted group."""

    handler: str
    cause: str | None = None
    error_codes: tuple[str, ...] = ()
    carried: str | None = None
    """The Celery task that is called, if the handler runs calls of any task."""

    @classmethod
    def of_task(cls, task: TaskSummary) -> Self:
        """Return the kind of a listed task."""
        carried = task.labels.get(TASK_LABEL) if task.handler in CARRIERS else None
        return cls(task.handler, task.cause or None, (task.error_code,) if task.error_code else (), carried)

    @classmethod
    def of_group(cls, group: TaskCause) -> Self:
        """Return the kind of the tasks in a group."""
        return cls(group.handler, group.cause, tuple(group.error_codes or ()))

    def is_named(self, name: str) -> bool:
        """Return whether this value of --handler selects it."""
        return name == self.handler or name_of(name) in (self.handler, self.carried)

    def names(self, *, exact: bool) -> tuple[str, ...]:
        """Return the values of --cause that select it: the class, the class and file, the whole cause, the codes."""
        if self.cause is None:
            return ()
        if exact:
            return (self.cause,)
        return (self.cause.partition(" at ")[0], _LINE_NUMBER.sub("", self.cause), self.cause, *self.error_codes)


@dataclass(frozen=True, slots=True)
class Selection:
    """The conditions for a task. It needs one of `handlers` and one of `causes`, unless none is given."""

    handlers: Collection[str] = ()
    causes: Collection[str] = ()
    exact: bool = False
    since: datetime | None = None

    def __post_init__(self) -> None:
        if self.exact and not self.causes:
            raise click.UsageError("--exact needs --cause")

    def has(self, task: TaskSummary) -> bool:
        """Return whether a task meets all conditions."""
        recent = self.since is None or parse_time(task.updated_at, "updated_at") >= self.since
        return recent and self.has_kind(Kind.of_task(task))

    def has_kind(self, kind: Kind) -> bool:
        """Return whether such tasks meet the conditions other than the time."""
        if self.handlers and not any(map(kind.is_named, self.handlers)):
            return False
        return not self.causes or any(name in self.causes for name in kind.names(exact=self.exact))

    async def page(self, client: OrbitClient, state: TaskState, after: str | None, limit: int) -> TaskPage:
        """Read a page of the tasks in a state. The caller must still check each with `has`."""
        return await client.list_tasks(state, after=after, limit=limit, since=self.since)
