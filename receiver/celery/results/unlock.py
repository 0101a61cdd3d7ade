"""Let a chord's task appear to the application as `celery.chord_unlock`, which does its job with other backends.

Applications and plugins pass a tenant or a correlation id from task to task: they add a header when one is published,
and read it when one begins. A callback and its errbacks only get that if the task that sends them is a part of this.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from kombu import Producer

from receiver.celery.messages.steps import CHORD_UNLOCK
from receiver.celery.tracer.task_proxy import TaskProxy


class _RecordingProducer(Producer):  # type: ignore[misc]  # - kombu ships no types
    """Keeps the request that a message would lead to, and sends nothing."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection, auto_declare=False)
        self.request: dict[str, Any] = {}

    def publish(self, _body: object, *, headers: Mapping[str, Any], priority: int | None = None, **_: object) -> None:
        self.request = {**headers, "delivery_info": {"priority": priority}}


def build_request(celery: Any, group_id: str, callback: Any) -> dict[str, Any]:
    """Return the request for `trace`, with all that the sender's hooks and signals add to a task."""
    with celery.connection_for_write() as connection:
        recorder = _RecordingProducer(connection)
        celery.tasks[CHORD_UNLOCK].apply_async(
            (group_id, callback), producer=recorder, add_to_parent=False, argsrepr=repr((group_id, callback.name))
        )
    # A base class can put off `apply_async` until the COMMIT.
    return {"id": group_id, "task": CHORD_UNLOCK, "delivery_info": {}} | recorder.request


def run_as_unlock_task(
    celery: Any, request: Mapping[str, Any], args: tuple[str, Any], work: Callable[[], None]
) -> None:
    """Call `work` between the signals and hooks of that task. Raises what they raise."""
    from celery.app.trace import build_tracer  # a sender needs no tracer

    task = celery.tasks[CHORD_UNLOCK]

    def body(*_: object) -> None:
        task.before_start(request["id"], args, {})
        work()

    # An eager tracer stores no state.
    tracer = build_tracer(CHORD_UNLOCK, TaskProxy(task, body), app=celery, eager=True, propagate=True)
    tracer(request["id"], args, {}, {**request, "is_eager": False, "ignore_result": True})


@contextmanager
def using_parent(celery: Any, task_id: str | None, root_id: str | None) -> Iterator[None]:
    """Inside of `trace`, make another task the parent of all that the block sends, whatever kind of canvas it is."""
    task = celery.tasks[CHORD_UNLOCK]
    task.push_request(**vars(task.request) | {"id": task_id, "root_id": root_id})
    try:
        yield
    finally:
        task.pop_request()
