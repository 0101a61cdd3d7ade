"""The backend for `django.tasks`: `TASKS = {"default": {"BACKEND": "receiver.django.tasks.Backend"}}`.

Celery and others import the module `tasks` of every installed app. So this one has no effect, with any version of
Django, until somebody asks for `Backend`.
"""

from typing import TYPE_CHECKING


class OutcomeUnknown(Exception):
    """In a result's `errors`: the task may have had its effect, and waits for a review, as after a worker's death."""


class Aborted(Exception):
    """In a result's `errors`: the task has no exception of its own, but was refused, cancelled or given up."""


if TYPE_CHECKING:
    from receiver.django.backend import Backend as Backend  # noqa: PLC0414 - this form exports the name
else:

    def __getattr__(name: str) -> object:
        """Import the backend when it is used. Raises ImportError without Django 6 or a recent backport."""
        if name != "Backend":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from receiver.django.backend import Backend

        return Backend
