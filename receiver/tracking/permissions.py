"""Say what a command or a page has left out because the credential lacks a permission. No I/O."""

from __future__ import annotations

from typing import Final

from orbit.protocol.http.permissions import Permission

_NEEDED_FOR: Final = {
    Permission.TASKS_READ: "workers, flows, and tasks that are unfinished, have failed or need a review",
    Permission.WORKERS_CONSUME: "the counts of tasks, and whether the waiting ones have a worker",
    Permission.SCHEDULES_MANAGE: "Orbit's schedules",
    Permission.TASKS_MANAGE: "who has retried, cancelled or resolved the task",
    Permission.EVENTS_CONSUME: "the results that only Orbit has",
}


def describe_left_out(permission: Permission) -> str:
    """Return a sentence that names the permission, and what it would show."""
    return f"Left out without the permission {permission}: {_NEEDED_FOR[permission]}."
