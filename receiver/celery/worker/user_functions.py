"""Tell the application's result functions from those that we register for each task of Celery."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.sdk.usercode.functions import called
from receiver.celery.apps import RESULT_FUNCTIONS
from receiver.celery.worker.tasks import TaskRegistrar

if TYPE_CHECKING:
    from receiver.app.definition import App


def has_user_functions(app: App) -> bool:
    """Whether the application has attached a result function to a task of Celery, or has registered one on the App."""
    if any(task.name in app.celery.tasks for task, _, _ in RESULT_FUNCTIONS):
        return True
    routes = app._routes.values()  # noqa: SLF001 - hidden from users only
    targets = (called(function.target) for by_state in routes for function in by_state.values() if function)
    return not all(isinstance(getattr(target, "__self__", None), TaskRegistrar) for target in targets)
