"""Detects whether a task's function runs without any worker: in an eager test, or because somebody has called it.

`first_time` asks this when it has neither a `source` nor a task under `receiver work`. Nothing repeats a direct call,
so it may go on without a receipt. Any other such call is an error.
"""

from __future__ import annotations

import sys
import traceback
from types import FrameType
from typing import Any, Final

_TASK_CLASSES: Final = ("celery.app.task", "receiver.app.task")
"""The modules that define a class `Task`."""
_DJANGO_TASK_CLASSES: Final = ("django.tasks.base", "django_tasks.base")
_BACKENDS_WITHOUT_OTHER_WORKER: Final = ("receiver.django.backend", "backends.immediate", "backends.dummy")


def is_direct_call(caller: FrameType) -> bool:
    """Whether `caller` is in a task that was called directly or eagerly.

    It is false in another system's worker, which can run a task twice, and outside of any task.
    """
    if (state := sys.modules.get("celery._state")) is not None:
        if state.get_current_worker_task() is not None:
            return all(task.request.is_eager or task.request.called_directly for task in _running_celery_tasks(state))
        if state.get_current_task() is not None:
            return True
    # Celery does not know of a call of `run`, of one through Flask's base class, or of a coroutine that is awaited.
    return any(_is_task(frame.f_globals.get(frame.f_code.co_name)) for frame, _ in traceback.walk_stack(caller))


def _running_celery_tasks(state: Any) -> list[Any]:
    """Return Celery's running tasks. An eager call can be inside a task that a worker runs."""
    return list(state._task_stack.stack)  # noqa: SLF001 - only the innermost is public


def _is_task(candidate: Any) -> bool:
    """Whether an object is a task that no other system's worker runs.

    `candidate` is what a function's module has under the function's name. A task decorator puts the task there.
    """
    if any(isinstance(candidate, _task_class_of(module)) for module in _TASK_CLASSES):
        return True
    if not any(isinstance(candidate, _task_class_of(module)) for module in _DJANGO_TASK_CLASSES):
        return False
    return any(cls.__module__.endswith(_BACKENDS_WITHOUT_OTHER_WORKER) for cls in type(candidate.get_backend()).__mro__)


def _task_class_of(module: str) -> Any:
    """Return the module's class `Task`, or `()`, which `isinstance` never matches, if the module is not imported."""
    return getattr(sys.modules.get(module), "Task", ())
