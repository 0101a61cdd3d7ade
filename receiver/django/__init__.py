"""The Django app: add "receiver.django" to INSTALLED_APPS.

apps          switches the lending on
lending       gives Django's ORM the transaction of the event
config        the receiver's settings from Django's; the only module that works without Django
management/   `manage.py receiver`
project       the project's App, `app`, which finds each tasks.py
outbox        submits a task inside `atomic`
tasks         names the backend for `django.tasks`, and can be imported with any version of Django
backend       enqueues and runs the tasks of `django.tasks`
task_results  their payloads and results, and `get_result`
migrations/   the receiver's tables, which `tables` creates
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["app", "outbox"]

if TYPE_CHECKING:
    from receiver.django.project import app
else:

    def __getattr__(name: str) -> object:
        """Import the App when it is used, because `config` must work without Django."""
        if name != "app":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module("receiver.django.project").app
