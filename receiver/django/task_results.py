"""Convert between Orbit's stored form of a `django.tasks` task and Django's `TaskResult`.

`api` is the package whose classes are used: `django.tasks`, or its backport.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

import msgspec
from django.conf import settings
from django.utils import timezone
from django.utils.module_loading import import_string

from orbit.protocol.celery_names import DJANGO_TASK_HANDLER
from receiver.app.encrypted import decrypt_payload
from receiver.core.records.outbox.states import ALREADY_DONE
from receiver.django.outbox import read_progress
from receiver.django.task_apis import TasksApi, find_api
from receiver.flows.outcome import strip_outcome
from receiver.outbox.records import progress
from receiver.outbox.request import decode_request

if TYPE_CHECKING:
    from django.tasks import Task, TaskResult

    from orbit.protocol.events.event import Event

UNKNOWN_WORKER: Final = "unknown"
"""The placeholder in `worker_ids`. Django counts attempts by that list, but a result does not name its workers."""

_ABORTED_CLASS: Final = "receiver.django.tasks.Aborted"
_OUTCOME_UNKNOWN_CLASS: Final = "receiver.django.tasks.OutcomeUnknown"

_RESULT_QUERY: Final = progress.progress_query(with_request=True)


class TaskCall(msgspec.Struct, kw_only=True):
    """The payload: one call of the task at the path `task`."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    backend: str
    queue_name: str
    priority: int
    run_after: datetime | None
    enqueued_at: datetime


class AttemptOutcome(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The result of an attempt. `error` has the fields of Django's TaskError.

    Orbit groups failed tasks by `exception` and `line`.
    """

    attempt: int
    started_at: datetime | None
    finished_at: datetime
    return_value: Any = None
    error: dict[str, str] | None = None
    exception: str | None = None
    line: str | None = None


def import_task(path: str, api: TasksApi) -> tuple[Task, TasksApi]:
    """Import the Task at `path`, and return it with its package.

    Any other object is refused, so that a payload cannot run an arbitrary function. Raises the InvalidTask of `api`,
    and whatever the import of the module raises.
    """
    try:
        task = import_string(path)
    except ImportError as error:
        raise api.InvalidTask(f"{path} cannot be imported") from error
    if (task_api := find_api(task)) is None:
        raise api.InvalidTask(f"{path} is not a Task; put @task directly above its function")
    return task, task_api


def ready_result(api: TasksApi, result_id: str, call: TaskCall) -> TaskResult:
    """Return the TaskResult, with the status READY, of a call that has not started. Raises as `import_task` does."""
    task = import_task(call.task, api)[0].using(
        priority=call.priority, queue_name=call.queue_name, run_after=call.run_after, backend=call.backend
    )
    return api.base.TaskResult(
        task=task,
        id=result_id,
        status=api.base.TaskResultStatus.READY,
        enqueued_at=call.enqueued_at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=call.args,
        kwargs=call.kwargs,
        backend=call.backend,
        errors=[],
        worker_ids=[],
    )


def running_result(api: TasksApi, result: TaskResult, attempt: int, started_at: datetime | None) -> TaskResult:
    workers = [UNKNOWN_WORKER] * attempt
    return replace(
        result,
        status=api.base.TaskResultStatus.RUNNING,
        started_at=started_at,
        last_attempted_at=started_at,
        worker_ids=workers,
    )


def finished_result(api: TasksApi, result: TaskResult, outcome: AttemptOutcome) -> TaskResult:
    result = replace(
        running_result(api, result, outcome.attempt, outcome.started_at),
        status=api.base.TaskResultStatus.FAILED if outcome.error else api.base.TaskResultStatus.SUCCESSFUL,
        finished_at=outcome.finished_at,
        errors=[api.base.TaskError(**outcome.error)] if outcome.error else [],
    )
    object.__setattr__(result, "_return_value", outcome.return_value)  # as Django's own backends do
    return result


def error_fields(path: str, text: str) -> dict[str, str]:
    return {"exception_class_path": path, "traceback": text}


def read_result(api: TasksApi, result_id: str) -> TaskResult:
    """Read a task's current result with Django's connection.

    Raises TaskResultDoesNotExist, and what `import_task` and `decrypt_payload` raise.
    """
    key = str(result_id)
    task_progress = progress.furthest_progress(read_progress(_RESULT_QUERY, DJANGO_TASK_HANDLER, key))
    if task_progress is None or not task_progress.request or task_progress.reason == ALREADY_DONE:
        raise api.TaskResultDoesNotExist(result_id)
    # The empty text is the queue's id, which does not matter here, because only the payload is needed.
    request = decode_request(task_progress.request, "")
    call = msgspec.json.decode(decrypt_payload(request.handler_version, bytes(request.payload)), type=TaskCall)
    result = ready_result(api, key, call)
    if (event := task_progress.event) is not None:
        # `strip_outcome` has nothing to do with AttemptOutcome: it unwraps and decrypts a result that needs it.
        return finished_result(api, result, _decode_outcome(strip_outcome(event)))
    if task_progress.is_set_aside:  # refused or discarded, so it will not run
        error = error_fields(
            _ABORTED_CLASS,
            f"{task_progress.state} in the outbox" + (f": {task_progress.reason}" if task_progress.reason else ""),
        )
        return replace(result, status=api.base.TaskResultStatus.FAILED, errors=[api.base.TaskError(**error)])
    return result


def _decode_outcome(event: Event) -> AttemptOutcome:
    """Return the outcome in a result event. If a worker has not reported it, derive it from the task's state."""
    try:
        return msgspec.json.decode(event.result or "null", type=AttemptOutcome)
    except msgspec.ValidationError:
        pass  # Orbit or an operator has ended the task, and not its function
    finished_at = event.occurred_at if settings.USE_TZ else timezone.make_naive(event.occurred_at)
    outcome = AttemptOutcome(attempt=event.attempt_count or 0, started_at=None, finished_at=finished_at)
    if event.state == "SUCCEEDED":
        outcome.return_value = msgspec.json.decode(event.result or "null")
    else:
        error_class = _OUTCOME_UNKNOWN_CLASS if event.state == "NEEDS_REVIEW" else _ABORTED_CLASS
        outcome.error = error_fields(
            error_class, f"{event.state} ({event.error_code or 'no code'}): Orbit's task {event.task_id}"
        )
    return outcome
