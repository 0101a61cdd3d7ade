"""Make the internal task that sends a chord's callback appear to the application as `celery.chord_unlock`.

With result backends that poll their chords, Celery's built-in task `celery.chord_unlock` sends that callback. With
ours, a task of our own does.

Applications and plugins pass a tenant or a correlation id from task to task: they add a header when one is published,
and read it when one begins. A callback and its errbacks only get that header if the task that sends them also goes
through Celery's signals and hooks, both when it is published and when it runs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from kombu import Producer

from receiver.celery.messages.steps import CHORD_UNLOCK
from receiver.celery.tracer.task_proxy import TaskProxy


class _RecordingProducer(Producer):  # type: ignore[misc]  # - kombu ships no types
    def __init__(self, connection: Any) -> None:
        super().__init__(connection, auto_declare=False)
        self.request: dict[str, Any] = {}

    def publish(self, _body: object, *, headers: Mapping[str, Any], priority: int | None = None, **_: object) -> None:
        self.request = {**headers, "delivery_info": {"priority": priority}}


def build_request(celery: Any, group_id: str, callback: Any) -> dict[str, Any]:
    """Pretend to publish `celery.chord_unlock`, and return its request with all that hooks and signals have added."""
    with celery.connection_for_write() as connection:
        recorder = _RecordingProducer(connection)
        celery.tasks[CHORD_UNLOCK].apply_async(
            (group_id, callback), producer=recorder, add_to_parent=False, argsrepr=repr((group_id, callback.name))
        )
    # The defaults are for an application whose base class of tasks puts off `apply_async` until the COMMIT, so that
    # nothing has been recorded.
    return {"id": group_id, "task": CHORD_UNLOCK, "delivery_info": {}} | recorder.request


def run_as_unlock_task(
    celery: Any, request: Mapping[str, Any], args: tuple[str, Any], work: Callable[[], None]
) -> None:
    """Call `work` with Celery's tracer, between the signals and hooks of that task. Raises what they raise."""
    from celery.app.trace import build_tracer  # imported late, because a process that only sends does not need it

    task = celery.tasks[CHORD_UNLOCK]

    def body(*_: object) -> None:
        task.before_start(request["id"], args, {})
        work()

    # The tracer is built as eager only so that it stores no state. `TaskProxy` ignores the tracer's call of
    # `before_start`, so `body` calls that hook itself.
    tracer = build_tracer(CHORD_UNLOCK, TaskProxy(task, body), app=celery, eager=True, propagate=True)
    tracer(request["id"], args, {}, {**request, "is_eager": False, "ignore_result": True})


@contextmanager
def using_parent(celery: Any, task_id: str | None, root_id: str | None) -> Iterator[None]:
    """Within `run_as_unlock_task`, make another task the parent of all that the block sends, whatever canvas it is.

    Celery takes a new task's `parent_id` and `root_id` from the running request.
    """
    task = celery.tasks[CHORD_UNLOCK]
    task.push_request(**vars(task.request) | {"id": task_id, "root_id": root_id})
    try:
        yield
    finally:
        task.pop_request()
