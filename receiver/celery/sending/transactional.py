"""Read the option `transactional`, which says whether a Celery task commits with its sender's transaction.

By default it does, so a rollback drops the task. With `transactional=False`, it commits at once, as with a broker. The
tasks of plugins that take a lock when they are sent need that.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from celery import Task

from orbit.sdk.errors import InvalidConfiguration
from receiver.celery.apps import celery_apps

_LOCKING_BASE_CLASSES: Final = {("celery_once", "QueueOnce"), ("celery_singleton", "Singleton")}
"""The package and name of each base class that takes a lock when a task is sent, and frees it when the task ends."""
_ADVICE: Final = (
    "A rollback would drop the task and leave its lock, which blocks later calls. Give them transactional=False, or"
    " transactional=True if their locks expire soon enough"
)


def is_transactional(celery: Any, name: str, call_option: object = None) -> bool:
    """Whether a task joins its sender's transaction. Raises InvalidConfiguration."""
    where, value = f"task {name}", call_option
    if value is None:
        value = getattr(celery.tasks.get(name), "transactional", None)
    if value is None:
        where = "broker_transport_options"
        value = (celery.conf.broker_transport_options or {}).get("transactional", True)
    if not isinstance(value, bool):
        raise InvalidConfiguration(f"{where}: transactional must be True or False")
    return value


def is_transactional_send(callback: object) -> bool:
    """Whether a callback of Django's `on_commit` only sends a transactional task, as that of `delay_on_commit` does.

    `once` calls such a callback before the COMMIT instead of after it. So the task commits with the function's rows,
    and no crash can fall between the two.
    """
    if not isinstance(callback, partial) or not isinstance(task := getattr(callback.func, "__self__", None), Task):
        return False
    if callback.func not in (task.delay, task.apply_async) or task.app not in celery_apps():
        return False
    call_option = callback.keywords.get("transactional") if callback.func == task.apply_async else None
    return not task.app.conf.task_always_eager and is_transactional(task.app, task.name, call_option)


def refuse_unreleased_locks(celery: Any) -> None:
    """Raise InvalidConfiguration for a task that takes a lock when it is sent, and is transactional only by default.

    A rollback drops such a task, which so never frees its lock, and the plugin then drops the later calls.
    """
    if names := sorted(
        name
        for name, task in celery.tasks.items()
        if is_transactional(celery, name)
        and _takes_lock_when_sent(task)
        and getattr(task, "transactional", None) is None
    ):
        raise InvalidConfiguration(f"these tasks take a lock when they are sent: {', '.join(names)}. {_ADVICE}")


def _takes_lock_when_sent(task: Any) -> bool:
    return any(
        (base.__module__.partition(".")[0], base.__name__) in _LOCKING_BASE_CLASSES for base in task.__class__.__mro__
    )
