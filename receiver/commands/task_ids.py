"""Let a command of the receiver take Celery's id of a task. Only Orbit has an index for it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.sdk.task_ids import NamedTask, as_orbit_id, has_orbit_form, history_of
from orbit.terminal.lines import printable
from receiver.commands.reading import ask_orbit
from receiver.commands.run import USAGE, fail

if TYPE_CHECKING:
    from orbit.protocol.http.celery import CeleryHistory


async def task_named(typed: str) -> NamedTask:
    """Return the newest task with this id of Celery, or else take it as Orbit's id. Exit if it is neither."""
    return task_in(typed, await history_named(typed))


async def history_named(typed: str) -> CeleryHistory | None:
    """Return the tasks with this id of Celery, or None if Orbit has none or cannot be asked."""
    return await ask_orbit(lambda client, _: history_of(client, typed), "Orbit cannot be asked for Celery's ids")


def task_in(typed: str, history: CeleryHistory | None) -> NamedTask:
    """The second half of `task_named`."""
    if history is not None:
        return NamedTask(history.tasks[-1].task_id, history)
    if (task_id := as_orbit_id(typed)) is None:
        fail(f"no task with Celery's id {printable(typed)} was found", USAGE)
    return NamedTask(task_id)


async def task_to_repair(typed: str) -> str:
    """Return Orbit's id. One in Orbit's own form is taken as it is, because a repair may have to work without Orbit."""
    return typed.lower() if has_orbit_form(typed) else (await task_named(typed)).task_id
