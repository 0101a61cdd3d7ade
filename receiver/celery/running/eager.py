"""Make Celery's eager calls (`apply()`, `task_always_eager`) behave as tasks do in our worker.

An eager call then awaits an `async def` task, lets an encrypted task pass its encryption on to the tasks that it sends,
and gives a transaction to a task with the option `exactly_once` and the parameter `tx`.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final
from weakref import WeakSet

from celery import Signature

from orbit.protocol.encrypted import ENCRYPTED
from receiver.celery.messages import encrypted
from receiver.celery.messages.conversion import MAP_TASKS
from receiver.celery.running import exactly_once
from receiver.celery.sending import blocks
from receiver.celery.tracer import aio_pool, awaiting
from receiver.receipts.deferred_tasks import is_deferring_tasks

_BEFORE_COMMIT_WARNING: Final = (
    "task_always_eager runs %s now, before the commit of %s. On another session or connection, the task cannot see"
    " that transaction's rows, and waits for its locks. Turn task_always_eager off, and call"
    " receiver.testing.run_tasks_sync after the commit."
)

_prepared_tasks: Final[WeakSet[Any]] = WeakSet()
_standard_log: Final = logging.getLogger("receiver.celery")  # a test has the application's logging, not ours


@contextmanager
def eager_call(task_or_canvas: Any, args: Any, kwargs: Any, options: Mapping[str, object]) -> Iterator[None]:
    """Surround `apply` of a task, a chain or a chord whose app has our transport. Raises InvalidConfiguration."""
    celery = task_or_canvas.app
    # The call counts as encrypted if these values contain the signature of an encrypted task. Searching the arguments
    # evaluates lazy objects among them, so they are only included if the app has such a task at all.
    searched_values = [task_or_canvas, dict(options), (args, kwargs) if encrypted.has_encrypted_tasks(celery) else None]
    with encrypted.track_eager_call(celery, task_or_canvas.name, options.get(ENCRYPTED), searched_values):
        if isinstance(task_or_canvas, Signature):  # a chain or a chord, which calls `apply` for each task
            yield
            return
        _prepare_all_tasks(celery)
        awaiting.prepare_hooks(task_or_canvas)  # a test may have mocked them during an earlier call
        name = (
            celery.signature(kwargs["task"]).task
            if task_or_canvas.name in MAP_TASKS and kwargs
            else task_or_canvas.name
        )
        if celery.conf.task_always_eager:
            _warn_before_commit(name)
        token = awaiting.EAGER_TASK_NAME.set(name)
        try:
            yield
        finally:
            awaiting.EAGER_TASK_NAME.reset(token)


def _warn_before_commit(name: str) -> None:
    """Warn if a task runs eagerly while its sender has an open transaction. A worker would only run it afterwards.

    The task cannot be put off until the commit, because `.delay()` returns its outcome.
    """
    if (block := blocks.current_block()) is None:
        if is_deferring_tasks():
            _standard_log.warning(_BEFORE_COMMIT_WARNING, name, "once")
    elif not block.has_warned_of_eager and block.has_transaction():
        block.has_warned_of_eager = True
        _standard_log.warning(_BEFORE_COMMIT_WARNING, name, "the session or connection of joining()")


def _prepare_all_tasks(celery: Any) -> None:
    """Prepare all tasks, because Celery calls errbacks and the tasks of maps without `apply`."""
    aio_pool.bypass_tracer()
    for task in [task for task in celery.tasks.values() if task not in _prepared_tasks]:
        if not inspect.isroutine(task.run):
            continue  # a test has mocked it, and would remove our wrapper with its mock
        _prepared_tasks.add(task)
        awaiting.prepare_task(task)
        exactly_once.prepare_task(task)
