"""A task of `django.tasks` as a payload and a result, and its `TaskResult` from the receiver's tables."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

import msgspec
from django.conf import settings
from django.utils import timezone
from django.utils.module_loading import import_string

from receiver.app.encrypted import decrypt_payload
from receiver.django.installed import DJANGO_TASK_HANDLER as DJANGO_TASK_HANDLER  # noqa: PLC0414 - exported
from receiver.django.outbox import read_progress
from receiver.django.task_apis import Api, api_of
from receiver.flows.outcome import strip_outcome
from receiver.outbox.request import decode_request
from receiver.records.outbox import progress

if TYPE_CHECKING:
    from django.tasks import Task, TaskResult

    from orbit.protocol.events.event import Event

UNKNOWN_WORKER: Final = "unknown"
"""The placeholder in `worker_ids`. Django counts attempts by that list, but a result does not name its workers."""

_ABORTED: Final = "receiver.django.tasks.Aborted"
_UNKNOWN: Final = "receiver.django.tasks.OutcomeUnknown"

_RESULT_QUERY: Final = progress.progress_query(with_request=True)


class Enqueued(msgspec.Struct, kw_only=True):
    """The payload: one call of the task at the path `task`."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    backend: str
    queue_name: str
    priority: int
    run_after: datetime | None
    enqueued_at: datetime


class Ended(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The result of an attempt. `error` has the fields of Django's TaskError.

    `exception` and `line` are the cause by which Orbit counts failed tasks.
    """

    attempt: int
    started_at: datetime | None
    finished_at: datetime
    return_value: Any = None
    error: dict[str, str] | None = None
    exception: str | None = None
    line: str | None = None


def task_at(path: str, api: Api) -> tuple[Task, Api]:
    """Import the Task at `path`, and return it with its package.

    Any other object is refused, so that a payload cannot run an arbitrary function. Raises the InvalidTask of `api`,
    and whatever the import of the module raises.
    """
    try:
        found = import_string(path)
    except ImportError as error:
        raise api.InvalidTask(f"{path} cannot be imported") from error
    if (own := api_of(found)) is None:
        raise api.InvalidTask(f"{path} is not a Task; put @task directly above its function")
    return found, own


def ready(api: Api, result_id: str, call: Enqueued) -> TaskResult:
    """Return the TaskResult, with the status READY, of a call that has not started. Raises what `task_at` raises."""
    task = task_at(call.task, api)[0].using(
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


def started(api: Api, result: TaskResult, attempt: int, at: datetime | None) -> TaskResult:
    """Return a result as it is during an attempt."""
    workers = [UNKNOWN_WORKER] * attempt
    return replace(
        result, status=api.base.TaskResultStatus.RUNNING, started_at=at, last_attempted_at=at, worker_ids=workers
    )


def finished(api: Api, result: TaskResult, ended: Ended) -> TaskResult:
    """Return a result as it is after an attempt."""
    result = replace(
        started(api, result, ended.attempt, ended.started_at),
        status=api.base.TaskResultStatus.FAILED if ended.error else api.base.TaskResultStatus.SUCCESSFUL,
        finished_at=ended.finished_at,
        errors=[api.base.TaskError(**ended.error)] if ended.error else [],
    )
    object.__setattr__(result, "_return_value", ended.return_value)  # as Django's own backends do
    return result


def error_of(path: str, text: str) -> dict[str, str]:
    """Return the fields of a TaskError."""
    return {"exception_class_path": path, "traceback": text}


def read(api: Api, result_id: str) -> TaskResult:
    """Read a result with Django's connection. Raises TaskResultDoesNotExist, and what `task_at` and `decrypt` raise."""
    if (
        found := progress.furthest_progress(read_progress(_RESULT_QUERY, DJANGO_TASK_HANDLER, key := str(result_id)))
    ) is None:
        raise api.TaskResultDoesNotExist(result_id)
    sent = decode_request(found.request or "", "")
    call = msgspec.json.decode(decrypt_payload(sent.handler_version, bytes(sent.payload)), type=Enqueued)
    result = ready(api, key, call)
    if (event := found.event) is not None:
        return finished(api, result, _ended(strip_outcome(event)))
    if found.is_set_aside:
        error = error_of(_ABORTED, f"{found.state} in the outbox" + (f": {found.reason}" if found.reason else ""))
        return replace(result, status=api.base.TaskResultStatus.FAILED, errors=[api.base.TaskError(**error)])
    return result


def _ended(event: Event) -> Ended:
    """Return how the task of a result event has ended."""
    try:
        return msgspec.json.decode(event.result or "null", type=Ended)
    except msgspec.ValidationError:
        pass  # Orbit or a person has ended the task, and not its function
    at = event.occurred_at if settings.USE_TZ else timezone.make_naive(event.occurred_at)
    ended = Ended(attempt=event.attempt_count or 0, started_at=None, finished_at=at)
    if event.state == "SUCCEEDED":
        ended.return_value = msgspec.json.decode(event.result or "null")
    else:
        kind = _UNKNOWN if event.state == "NEEDS_REVIEW" else _ABORTED
        ended.error = error_of(kind, f"{event.state} ({event.error_code or 'no code'}): Orbit's task {event.task_id}")
    return ended
