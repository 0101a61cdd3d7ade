"""Detects whether a task's function runs without any worker: in an eager test, or because somebody has called it.

Outside of our worker, `first_time` without a `source` can write no receipt. Nothing repeats a direct or eager call of a
task, so that may go on without one. Any other call is an error, because it would be unprotected.
"""

from __future__ import annotations

import sys
import traceback
from types import FrameType
from typing import Any, Final

from receiver.receipts.celery_worker import apps_of_celery_worker

_TASK_CLASSES: Final = ("celery.app.task", "receiver.app.task")
_DJANGO_TASK_CLASSES: Final = ("django.tasks.base", "django_tasks.base")
_BACKENDS_WITHOUT_OTHER_WORKER: Final = ("receiver.django.backend", "backends.immediate", "backends.dummy")
"""The modules of the backends of `django.tasks` whose tasks only our own worker runs, or none at all."""


def is_direct_call(caller: FrameType) -> bool:
    """Whether `caller` is in a task that was called directly or eagerly.

    It is false in another system's worker, which can run a task twice, and outside of any task.
    """
    if (state := sys.modules.get("celery._state")) is not None:
        if apps_of_celery_worker(state):
            return False
        # Celery has a "worker task" under a worker and in `apply()`, but only a "current task" in a plain `task()`.
        if state.get_current_worker_task() is not None:
            return all(task.request.is_eager or task.request.called_directly for task in _running_celery_tasks(state))
        if state.get_current_task() is not None:
            return True
    # Celery does not know of a call of `task.run()`, of one through Flask's base class, or of a coroutine that is
    # awaited. Nor does it know the tasks of our App or of Django.
    return any(_is_task(frame.f_globals.get(frame.f_code.co_name)) for frame, _ in traceback.walk_stack(caller))


def _running_celery_tasks(state: Any) -> list[Any]:
    """An eager call can be inside a task that a worker runs."""
    return list(state._task_stack.stack)  # noqa: SLF001 - only the innermost is public


def _is_task(candidate: Any) -> bool:
    """Whether an object is a task that no other system's worker runs.

    A task decorator puts the task into the module under its function's name.
    """
    if any(isinstance(candidate, _task_class_of(module)) for module in _TASK_CLASSES):
        return True
    if not any(isinstance(candidate, _task_class_of(module)) for module in _DJANGO_TASK_CLASSES):
        return False
    return any(cls.__module__.endswith(_BACKENDS_WITHOUT_OTHER_WORKER) for cls in type(candidate.get_backend()).__mro__)


def _task_class_of(module: str) -> Any:
    return getattr(sys.modules.get(module), "Task", ())
