"""Keep the outcomes of encrypted tasks from another result backend, which would store them in clear.

A worker's start checks the tasks' definitions. Each run is checked too, because a task can also get its encryption from
its call or its sender.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from celery.app import trace
from celery.app.task import Context
from celery.backends.base import DisabledBackend

from orbit.sdk.errors import InvalidConfiguration
from receiver.celery.messages.conversion import MAP_TASKS

_SETTING: Final = "receiver_accept_plain_results"
_MAX_TASKS_NAMED: Final = 10


def are_accepted(celery: Any) -> bool:
    return celery.conf.get(_SETTING) is True


def refusal(task_names: Sequence[str]) -> InvalidConfiguration:
    return InvalidConfiguration(
        f"your result backend would store the values and exceptions of encrypted tasks in clear, and with"
        f" result_extended their arguments: {', '.join(task_names[:_MAX_TASKS_NAMED])}. Use the result_backend"
        " receiver.celery:Backend, or give these tasks ignore_result=True without store_errors_even_if_ignored, and"
        f" keep them out of chords. If none of that is secret, add {_SETTING} = True to Celery's settings"
    )


def would_store_outcome(task: Any, request: dict[str, Any]) -> bool:
    """Whether a run would give its value or exception to the task's backend, although nobody has accepted that."""
    if isinstance(task.backend, DisabledBackend) or are_accepted(task.app):
        return False
    if task.name.startswith("celery.") and task.name not in MAP_TASKS:  # it runs none of the application's code
        return False
    # Only newer versions of Celery let a call's option decide about both the value and the exception.
    ignores = getattr(trace, "get_actual_ignore_result", None)
    is_ignored = ignores(task, Context(request)) if ignores else task.ignore_result
    return bool(not is_ignored or task.store_errors_even_if_ignored or request.get("chord"))


def remove_arguments(request: dict[str, Any]) -> None:
    """With `result_extended`, Celery stores a failure with the arguments of the task and of the rest of its chain."""
    no_arguments: dict[str, Any] = {"args": (), "kwargs": {}}
    request.update(no_arguments, argsrepr="()", kwargsrepr="{}")
    if request.get("chain"):
        request["chain"] = [{**step, **no_arguments} for step in request["chain"]]
