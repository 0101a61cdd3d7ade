"""The conditions of a list of tasks, and the time by which it is sorted. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from orbit.protocol.celery_names import name_of
from orbit.protocol.json.values import parse_time
from receiver.tracking.state import DisplayState, Location

if TYPE_CHECKING:
    from receiver.tracking.reader import Task


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskFilter:
    """The conditions of a list. None and "" match any task.

    With `flows=True`, only tasks that wait for other tasks are wanted, and with False only the rest. A `cause` is the
    text by which tasks with the same problem are grouped, such as an exception's class and line.

    `since` and `until` limit the time at which a task has last changed. With a `place`, only the tasks whose state was
    decided there are wanted.
    """

    state: DisplayState | None = None
    name: str = ""
    queue: str = ""
    cause: str = ""
    flows: bool | None = None
    since: datetime | None = None
    until: datetime | None = None
    place: Location | None = None
    is_urgent: bool | None = None

    def matches(self, task: Task) -> bool:
        """Whether a task meets all conditions."""
        at = changed_at(task)
        handler = task.facts.run.task.handler if task.facts.run else ""
        return (
            self.state in {None, task.status.state}
            and self.place in {None, task.status.place}
            and self.is_urgent in {None, task.status.is_urgent}
            and self.queue in {"", task.queue}
            and self.cause in {"", task.status.cause}
            # Orbit allows fewer characters in a name than Celery, so the filter may have the form that `name_of` gives.
            and (self.name in {"", task.name, handler} or name_of(self.name) == name_of(task.name))
            and (self.since or at) <= at <= (self.until or at)
        )


def changed_at(task: Task) -> datetime:
    """Return when a task last changed, by which lists are sorted. A scheduled task's due time is not used for this."""
    facts = task.facts
    if facts.run is not None:
        return parse_time(facts.run.task.updated_at, "updated_at")
    return facts.unsent.entry.created_at.replace(tzinfo=facts.now.tzinfo) if facts.unsent else task.status.at
