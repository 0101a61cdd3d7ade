"""Find the Celery tasks whose message `SOURCE:KEY` was let through again, after its key was pruned.

The resend's task has receipts of its own, so a retry of the earlier task would repeat even the writes inside `once`.
"""

from __future__ import annotations

from datetime import UTC
from typing import TYPE_CHECKING

from orbit.protocol.json.values import parse_time
from receiver.receipts.message_search import parse_lookups, search_messages
from receiver.tracking.history import find_last_sent, key_of
from receiver.tracking.lists import changed_at
from receiver.tracking.state import Action, Location

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from receiver.tracking.reader import Task, TaskReader


class ResendCheck:
    """Collects the `refs` of such tasks that an action would run again. `gaps` say what could not be searched."""

    def __init__(self, reader: TaskReader, action: Action) -> None:
        self._reader, self._action = reader, action
        self.refs: set[str] = set()
        self.gaps: set[str] = set()

    async def check(self, tasks: Sequence[Task]) -> None:
        """Check some more tasks. Raises what `TaskReader` raises. Safe to cancel."""
        if self._action is not Action.RETRY:
            return
        tasks = [task for task in tasks if _would_rerun_celery_task(task)]
        lookups = [lookup for task in tasks for lookup in parse_lookups(task.id) if lookup.source]
        search = await search_messages(self._reader.lanes, lookups)
        self.gaps.update(search.gaps)
        arrivals = {message.task_id: message.received_at.replace(tzinfo=UTC) for message in search.found}
        tasks = [task for task in tasks if task.id in arrivals]
        # A separate Orbit has another clock, so prefer the outbox's time.
        rows = await self._reader.outbox.find_by_keys([key for task in tasks if (key := key_of(task.facts))])
        sent_times = {row.entry.key: row.entry.created_at.replace(tzinfo=UTC) for row in rows}
        for task in tasks:
            sent_at = sent_times.get(key_of(task.facts) or "") or _created_at(task)
            if sent_at < arrivals[task.id] and await self._is_from_elsewhere(task, arrivals[task.id]):
                self.refs.add(task.ref)

    async def _is_from_elsewhere(self, task: Task, arrived_at: datetime) -> bool:
        """Rule out that the task has recorded the message itself, by calling `first_time` while it ran."""
        if changed_at(task) < arrived_at:
            return True
        last = await find_last_sent(self._reader, task.id)
        return last is not None and key_of(last.facts) != key_of(task.facts)


def _would_rerun_celery_task(task: Task) -> bool:
    """An `App` task does not count, because its key keeps a resend from making a second task."""
    run = task.facts.run
    only_stores_result = task.status.place is Location.RESULT and run is not None and not run.task.uncommitted
    return task.call is not None and Action.RETRY in task.status.actions and not only_stores_result


def _created_at(task: Task) -> datetime:
    return parse_time(task.facts.run.task.created_at, "created_at") if task.facts.run else changed_at(task)
