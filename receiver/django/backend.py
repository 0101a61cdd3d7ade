"""The backend for `django.tasks`. It writes into the outbox, and one task of the project's App runs all its tasks."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from datetime import timedelta
from traceback import format_exception
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.db import connections, transaction
from django.tasks import Task, TaskContext, TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from orbit import sdk
from orbit.protocol.http.tasks import LABELS_MAX
from orbit.protocol.json.values import new_id
from orbit.runtime.exceptions import class_name, portable_line
from orbit.sdk.usercode.definitions import warn
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.django import task_results
from receiver.django.installed import APP, alias
from receiver.django.project import app
from receiver.django.task_results import HANDLER, Ended, Enqueued, error_of, finished, ready, started
from receiver.handler.origin import NotDerivable
from receiver.outbox.keys import key_for
from receiver.outbox.request import row_of

# Django's tasks have no time limits, so these are the longest that Orbit allows.
_DEFAULTS: Final = {"timeout_s": timedelta(days=30), "attempt_timeout_s": timedelta(days=1)}
_OPTIONS: Final = frozenset({*_DEFAULTS, "idempotent", "max_attempts", "queue_id", "concurrency_key", "labels"})
_OWN_LABELS: Final = frozenset({"task", "queue_name"})
_LABEL_LENGTH: Final = 128
_TRACEBACK_HALF: Final = 10_000
"""How many characters are kept at each end of a long traceback, so that the traceback fits into a result."""


class Backend(BaseTaskBackend):  # type: ignore[misc]  # - Django ships no types
    """Enqueues a task if, and only if, the open transaction commits. `manage.py receiver work` runs it."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        """Raises InvalidTaskBackend for an option that the backend does not have."""
        super().__init__(alias, params | {"OPTIONS": params.get("OPTIONS") or {}})
        where = f"TASKS[{alias!r}]['OPTIONS']"
        if not isinstance(self.options, Mapping):
            raise InvalidTaskBackend(f"{where} must be a dict")
        if unknown := self.options.keys() - _OPTIONS:
            raise InvalidTaskBackend(f"{where} cannot have {min(unknown)!r}, only {', '.join(sorted(_OPTIONS))}")
        if not isinstance(self.options.get("idempotent", False), bool):
            raise InvalidTaskBackend(f"{where}: idempotent must be True or False")
        labels = self.options.get("labels") or {}
        if not isinstance(labels, Mapping) or len(labels.keys() | _OWN_LABELS) > LABELS_MAX:
            most = LABELS_MAX - len(_OWN_LABELS)
            raise InvalidTaskBackend(f"{where}: labels must be a dict of at most {most}, beside task and queue_name")

    def check(self, **_: object) -> list[checks.Error]:
        """Let `manage.py check` find what would make every `enqueue` fail."""
        if not apps.is_installed(APP):
            return [checks.Error(f'TASKS[{self.alias!r}] needs "{APP}" in INSTALLED_APPS', id="receiver.E001")]
        try:
            row_of(HANDLER, None, "key", self._options("task", "queue"))
        except (sdk.InvalidRequest, TypeError) as error:
            return [checks.Error(f"TASKS[{self.alias!r}]['OPTIONS']: {error}", id="receiver.E002")]
        return []

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        """Write the task into the outbox. Raises InvalidTask, TypeError, and InvalidRequest beyond Orbit's limits."""
        self.validate_task(task)
        call = Enqueued(
            task=task.module_path,
            args=normalize_json(args),
            kwargs=normalize_json(kwargs),
            backend=self.alias,
            queue_name=task.queue_name,
            priority=int(task.priority),
            run_after=task.run_after,
            enqueued_at=timezone.now(),
        )
        key = _key_for(call.task)
        result = ready(str(key), call)
        if result.task.func is not task.func:
            raise InvalidTask(f"{call.task} is another task, which a worker would run instead of this one")
        start = task.run_after
        if start is not None and timezone.is_naive(start):
            start = timezone.make_aware(start, timezone.get_default_timezone())
        options = self._options(call.task, call.queue_name) | {"priority": _step(call.priority), "not_before": start}
        with nullcontext() if connections[alias()].in_atomic_block else transaction.atomic(using=alias()):
            _run.submit(call, key=key, **options)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Read the receiver's tables. Raises TaskResultDoesNotExist, and InvalidTask if the task has left the code."""
        return task_results.read(result_id)

    def _options(self, path: str, queue_name: str) -> Any:
        labels = {"task": path[-_LABEL_LENGTH:], "queue_name": queue_name[:_LABEL_LENGTH]}
        return {**_DEFAULTS, **self.options, "labels": {**(self.options.get("labels") or {}), **labels}}


def _key_for(path: str) -> str:
    """Return the key of a task. `enqueue` cannot be given one, so where none can be derived, it only warns."""
    try:
        return key_for(path)
    except NotDerivable as error:
        warn(f"{error}, which takes an @app.task")
        return new_id()


def _step(priority: int) -> int:
    """Map Django's priority (-100 to 100) to Orbit's (0 to 9). Only 0 becomes 4, so even 1 and -1 have an effect."""
    return 4 + (priority // 25 if priority <= 0 else (priority + 19) // 20)


@app.task(HANDLER)
def _run(call: Enqueued, context: sdk.TaskContext) -> Ended:
    """Run one attempt of a Django task. An exception in a signal receiver is logged, and does not fail the task."""
    now = timezone.now()
    ended = Ended(attempt=context.attempt_number, started_at=now, finished_at=now)
    try:
        result = started(ready(context.key or context.task_id, call), ended.attempt, now)
    except Exception as error:
        # Nothing has run, and during a deployment the next worker may have the task.
        _note_error(ended, error)
        raise sdk.WorkerFailure("TASK_NOT_LOADED", retryable=True, details=ended) from error
    backend = result.task.get_backend()
    task_started.send_robust(type(backend), task_result=result)
    try:
        first = [TaskContext(task_result=result)] if result.task.takes_context else []
        ended.return_value = normalize_json(result.task.call(*first, *result.args, **result.kwargs))
        ended.finished_at = timezone.now()
        _require_storable(ended)
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        _note_error(ended, error)
        task_finished.send_robust(type(backend), task_result=finished(result, ended))  # so Django logs the traceback
        if isinstance(error, sdk.WorkerFailure):
            raise sdk.WorkerFailure(error.code, error.retryable, ended) from error
        raise sdk.WorkerFailure("TASK_RAISED", backend.options.get("idempotent", False), ended) from error
    task_finished.send_robust(type(backend), task_result=finished(result, ended))
    return ended


def _require_storable(ended: Ended) -> None:
    """Raise ValueError if the return value cannot be stored.

    The task then fails, as Django's users expect. Without this check, Orbit's runner would ask for a review.
    """
    limits = sdk.Limits()
    try:
        text_of(ended, limits)
    except Unfit as error:
        raise ValueError(f"the return value cannot be stored as JSON: {error.part}") from None
    except TooLarge:
        raise ValueError(f"the return value makes the result larger than {limits.result_bytes} bytes") from None


def _note_error(ended: Ended, error: BaseException) -> None:
    text = "".join(format_exception(error)).encode(errors="backslashreplace").decode()
    if len(text) > 2 * _TRACEBACK_HALF:
        text = f"{text[:_TRACEBACK_HALF]}\n[...]\n{text[-_TRACEBACK_HALF:]}"
    ended.error = error_of(f"{type(error).__module__}.{type(error).__qualname__}", text)
    ended.return_value, ended.finished_at = None, timezone.now()
    ended.exception, ended.line = class_name(error), portable_line(error)
