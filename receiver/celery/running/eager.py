"""Let an eager call await an async task, and give `tx` to a body that takes it.

Celery's tracer takes the task's function before it sends any signal, so this wraps `Task.apply`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache, wraps
from typing import Any, Final
from weakref import WeakSet

from celery import Task
from celery.exceptions import Ignore

from receiver.celery.apps import celery_apps
from receiver.celery.messages.conversion import MAPS, is_exactly_once

_APPLIED: Final[ContextVar[str | None]] = ContextVar("receiver_celery_eager", default=None)
"""The name of the task that is called eagerly. As in a worker, a direct call of another one gets no `tx`."""
_prepared: Final[WeakSet[Any]] = WeakSet()


@cache
def install() -> None:
    """Wrap `Task.apply`. It changes nothing for an app that has another transport."""
    original = Task.apply

    @wraps(original)
    def apply(task: Any, args: Any = None, kwargs: Any = None, *more: object, **options: object) -> object:
        if task.app in celery_apps():
            _prepare(task.app)
        token = _APPLIED.set(task.app.signature(kwargs["task"]).task if task.name in MAPS and kwargs else task.name)
        try:
            return original(task, args, kwargs, *more, **options)
        finally:
            _APPLIED.reset(token)

    Task.apply = apply


def _prepare(celery: Any) -> None:
    """Prepare all tasks, because Celery calls errbacks and the tasks of maps without `apply`."""
    from receiver.app.exactly_once import takes_tx  # most senders make no eager call
    from receiver.celery.tracer import awaiting

    for task in [task for task in celery.tasks.values() if task not in _prepared]:
        if not inspect.isroutine(task.run):
            continue  # a test has mocked it, and would remove our wrapper with its mock
        _prepared.add(task)
        awaiting.prepare(task)
        if is_exactly_once(task) and takes_tx(task.run):
            name = awaiting.name_of_function(task)
            setattr(task, name, _with_tx(task.name, getattr(task, name)))


def _with_tx(name: str, function: Callable[..., object]) -> Callable[..., object]:
    @wraps(function)
    def call(*args: object, **kwargs: object) -> object:
        if _APPLIED.get() != name or "tx" in inspect.signature(function).bind_partial(*args, **kwargs).arguments:
            return function(*args, **kwargs)
        from receiver.celery.exactly_once import plain  # it needs SQLAlchemy

        with plain.transaction() as tx:
            try:
                return function(*args, **kwargs, tx=tx)
            except Ignore as error:  # it commits, as in a worker
                ignored = error
        raise ignored

    return call
