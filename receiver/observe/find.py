"""Find stored events by their producer's key, and read what they are about."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from orbit.sdk import OrbitError
from receiver.inbox.event_sql import KEY_INDEX
from receiver.inbox.look import TooLarge

if TYPE_CHECKING:
    from orbit.sdk import OrbitClient
    from receiver.inbox.look import Look, StoredEvent, View


class NoKeyIndex(TooLarge):
    """Neither the inbox nor Orbit can look up a key. The argument is Orbit's error."""

    def __str__(self) -> str:
        return (
            f"the inbox is too large to search it by key, and Orbit could not be asked ({self.args[0]});"
            f" create an index: {KEY_INDEX}"
        )


class Told(msgspec.Struct):
    """What a list shows of an event. The text may be damaged, so everything can be missing."""

    event_id: str = ""
    state: str = "unreadable"
    task_id: str = ""
    task_version: str = ""
    error_code: str = ""
    occurred_at: str = ""
    key: str = ""
    handler: str = ""
    retry_of: str = ""
    labels: dict[str, str] = {}


def told_by(stored: StoredEvent) -> Told:
    """Read a stored event for display."""
    try:
        return msgspec.json.decode(stored.event, type=Told)
    except msgspec.MsgspecError:
        return Told()


async def last_told(look: Look, view: View) -> Told:
    """Read the event that made a view. Raises NotCommitted. Safe to cancel."""
    found = await look.events([view.last_event_id])
    return told_by(found[0]) if found else Told()


async def by_key(look: Look, client: OrbitClient, key: str) -> list[StoredEvent]:
    """Return stored events of the tasks with a key, oldest first. Raises NoKeyIndex and NotCommitted. Safe to cancel.

    For a large inbox without the index, Orbit names the tasks, and only the last event of each is returned.
    """
    try:
        return [one for one in await look.keyed(key) if told_by(one).key == key]
    except TooLarge:
        try:
            page = await client.find_tasks(key)
        except OrbitError as error:
            raise NoKeyIndex(error) from None
    views = [await look.view(task.task_id) for task in page.tasks]
    return await look.events([view.last_event_id for view in views if view is not None])
