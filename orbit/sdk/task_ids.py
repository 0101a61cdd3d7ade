"""Find the task that a person means by an id, which can be Orbit's or Celery's. For our commands and pages."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from orbit.protocol.celery import spellings_of
from orbit.protocol.errors import ErrorCode, InvalidValue
from orbit.protocol.json.typed import typed_id
from orbit.sdk.errors import HTTPError

if TYPE_CHECKING:
    from orbit.protocol.http.celery import CeleryHistory
    from orbit.sdk.client import OrbitClient


class NamedTask(NamedTuple):
    """Orbit's id of a task. If it was found by Celery's id, it is the newest task of `history`."""

    task_id: str
    history: CeleryHistory | None = None


def as_orbit_id(typed: str) -> str | None:
    """Return a text as an id of Orbit if it can be one. A UUID can be either kind, with or without hyphens."""
    try:
        return typed_id(typed, "id")
    except InvalidValue:
        return None


def has_orbit_form(typed: str) -> bool:
    """Whether an id is written as Orbit prints its own, which one of Celery rarely is."""
    return as_orbit_id(typed) == typed.lower()


async def history_of(client: OrbitClient, celery_id: str) -> CeleryHistory | None:
    """Return None if no task has this id. Raises OrbitError. Safe to cancel."""
    for spelling in spellings_of(celery_id):
        if (history := await client.get_celery_history(spelling)).tasks:
            return history
    return None


async def find_task(client: OrbitClient, typed: str) -> NamedTask | None:
    """Find a task by Orbit's id, or else by Celery's. Raises OrbitError. Safe to cancel."""
    if task_id := as_orbit_id(typed):
        try:
            await client.get_task(task_id)
        except HTTPError as error:
            if error.code == ErrorCode.PERMISSION_DENIED:  # a credential can change tasks that it may not read
                return NamedTask(task_id)
            if error.code != ErrorCode.NOT_FOUND:
                raise
        else:
            return NamedTask(task_id)
    history = await history_of(client, typed)
    return None if history is None else NamedTask(history.tasks[-1].task_id, history)
