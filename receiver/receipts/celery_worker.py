"""Refuses `once` under `celery worker`, where it has no receipts, so a repeated task would write its rows again."""

from __future__ import annotations

import sys
import threading
from typing import Any, Final

from receiver.receipts.runs import logged_error

_SETTING: Final = "receiver_accept_unprotected_once"


def apps_of_celery_worker(state: Any) -> list[Any]:
    """Return the apps that `celery worker` runs in this process. `state` is the module `celery._state`.

    That command marks its app in each of its processes. Our own worker and `run_tasks` leave the same mark.
    """
    if "receiver.celery.worker.tasks" in sys.modules:
        return []
    return [app for app in list(state._get_active_apps()) if app.use_fast_trace_task]  # noqa: SLF001 - no public list


def refuse_unless_accepted(function_name: str) -> None:
    """Raise RuntimeError in a task of `celery worker`. Call this if the caller is in none of our own tasks."""
    if (state := sys.modules.get("celery._state")) is None:
        return
    task, apps = state.get_current_worker_task(), apps_of_celery_worker(state)
    if task is not None and not task.request.is_eager:
        apps = [task.app]
    elif task is None and threading.current_thread() is threading.main_thread():
        return  # as in a listener of the worker's start. Any other thread may work for a task
    if any(app.conf.get(_SETTING) is not True for app in apps):
        raise logged_error(
            f"once: under `celery worker`, {function_name} could write its rows twice; use `receiver work`, or accept a"
            f" plain transaction with {_SETTING} = True in Celery's settings (CELERY_{_SETTING.upper()} in Django's)"
        )
