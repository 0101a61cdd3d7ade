"""The names that Celery's tasks have in the application, where their handlers in Orbit differ from them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.cli.pages import PAGE
from orbit.protocol.celery import PAYLOAD_VERSION, call_in, is_hashed
from orbit.protocol.celery_names import CARRIERS, TASK_LABEL, name_of
from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import parse_time
from orbit.sdk import HTTPError
from orbit.terminal.lines import word

if TYPE_CHECKING:
    from orbit.sdk import OrbitClient, TaskCause, TaskSummary
    from orbit.terminal.lines import Members

NAME: Final = "name"


class TaskNames:
    """Reads one payload for each name that Orbit does not allow. Raises OrbitError. Safe to cancel."""

    def __init__(self) -> None:
        self._by_handler: dict[str, str] = {}

    async def of_task(self, client: OrbitClient, task: TaskSummary) -> Members:
        """Return the field `name`, or nothing if the task's handler is its name."""
        if task.payload_version != PAYLOAD_VERSION:
            return {}
        handler = _own_handler(task)
        if is_hashed(handler) and handler not in self._by_handler:
            await self._read(client, task.task_id, handler)
        name = self._by_handler.get(handler, handler)
        return {} if name == task.handler else {NAME: word(name)}

    async def of_group(self, client: OrbitClient, group: TaskCause) -> Members:
        """Like `of_task`, by the newest of the tasks that were counted together."""
        if is_hashed(group.handler):
            page = await client.list_tasks(group.state, since=parse_time(group.newest_at, "newest_at"), limit=PAGE)
            for task in page.tasks:
                if _own_handler(task) == group.handler:
                    return await self.of_task(client, task)
        return {}

    async def _read(self, client: OrbitClient, task_id: str, handler: str) -> None:
        try:
            task = await client.get_task(task_id)
        except HTTPError as error:
            if error.code == ErrorCode.NOT_FOUND:  # retention has just removed it
                return
            raise
        name = call_in(bytes(task.payload).decode()).name
        self._by_handler[handler] = name if name_of(name) == handler else handler


def _own_handler(task: TaskSummary) -> str:
    """Large calls, and those to another queue, share a handler, and have that of their task as a label."""
    return task.labels.get(TASK_LABEL, task.handler) if task.handler in CARRIERS else task.handler
