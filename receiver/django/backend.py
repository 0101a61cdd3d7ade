"""The backend for Django's tasks framework, `django.tasks`, and for its backport.

In Orbit, all Django tasks share one handler name, and the payload (`TaskCall`) has the import path of the real task. So
the project's App gets one "dispatcher" task for each queue, which imports the real task and calls it (`_run_attempt`).

Importing this module defines the dispatcher of the default queue, on which `enqueue` falls back for an unknown queue.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from orbit import sdk
from orbit.protocol.celery_names import DJANGO_TASK_HANDLER
from orbit.protocol.http.tasks import LABELS_MAX
from orbit.runtime.exceptions import class_name, portable_line
from orbit.runtime.tracebacks import cut_traceback
from orbit.sdk.runner.current import ATTEMPT, Stopped
from orbit.sdk.runner.ending import call_to_end
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.app import once
from receiver.app.queues import DEFAULT_QUEUE, parse_queue_name, version_for_queue
from receiver.app.retries import TASK_RAISED, may_retry, parse_retry_on
from receiver.core.context.origin import NotDerivable
from receiver.django import outbox, sending, task_results
from receiver.django.installed import RECEIVER_APP
from receiver.django.project import app
from receiver.django.task_apis import calling_api, default_api
from receiver.django.task_results import (
    AttemptOutcome,
    TaskCall,
    error_fields,
    finished_result,
    import_task,
    ready_result,
    running_result,
)
from receiver.outbox import outages
from receiver.outbox.keys import generate_key
from receiver.outbox.request import build_row

if TYPE_CHECKING:
    from django.tasks import Task, TaskResult

    from receiver.app.task import Task as AppTask

# Django's tasks have no time limits, so these are the longest that Orbit allows.
_DEFAULT_OPTIONS: Final = {"timeout_s": None, "attempt_timeout_s": None}
_ALLOWED_OPTIONS: Final = frozenset(
    {*_DEFAULT_OPTIONS, "idempotent", "max_attempts", "queue_id", "concurrency_key", "labels"}
    | {"retry_delay_s", "retry_max_delay_s", "retry_on"}
)
_RESERVED_LABELS: Final = frozenset({"task", "queue_name"})
_MAX_LABEL_LENGTH: Final = 128
_TRACEBACK_EDGE_LENGTH: Final = 10_000
"""How many characters are kept at each end of a long traceback, so that the traceback fits into a result."""

_DISPATCHERS: Final[dict[str, AppTask[TaskCall, AttemptOutcome, Any]]] = {}
_DISPATCHERS_LOCK: Final = threading.Lock()
"""Django creates its backends anew in each thread, so several threads can define a dispatcher at once."""


class Backend(default_api().BaseTaskBackend):  # type: ignore[misc]  # - Django ships no types
    """Enqueues a task if, and only if, the open transaction commits. `manage.py receiver work` runs it."""

    task_class: Any
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        """Raises InvalidTaskBackend for an option that the backend does not have.

        A project can use both packages, and each makes its own instance. `calling_api` finds the one that is making
        this instance, which then uses that package's classes and signals.
        """
        super().__init__(alias, params | {"OPTIONS": params.get("OPTIONS") or {}})
        try:
            self._api = api = calling_api()
        except ImportError as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: {error}") from None
        if self.task_class is default_api().base.Task:  # a subclass may have its own
            self.task_class = api.base.Task
        where = f"TASKS[{alias!r}]['OPTIONS']"
        if not isinstance(self.options, Mapping):
            raise api.InvalidTaskBackend(f"{where} must be a dict")
        if unknown := self.options.keys() - _ALLOWED_OPTIONS:
            raise api.InvalidTaskBackend(
                f"{where} cannot have {min(unknown)!r}, only {', '.join(sorted(_ALLOWED_OPTIONS))}"
            )
        if not isinstance(self.options.get("idempotent", False), bool):
            raise api.InvalidTaskBackend(f"{where}: idempotent must be True or False")
        labels = self.options.get("labels") or {}
        if not isinstance(labels, Mapping) or len(labels.keys() | _RESERVED_LABELS) > LABELS_MAX:
            max_labels = LABELS_MAX - len(_RESERVED_LABELS)
            raise api.InvalidTaskBackend(
                f"{where}: labels must be a dict of at most {max_labels}, beside task and queue_name"
            )
        try:
            self.retry_on = parse_retry_on(self.options.get("retry_on"))
        except sdk.InvalidConfiguration as error:
            raise api.InvalidTaskBackend(f"{where}: {error}") from None
        self._dispatchers = {name: _get_dispatcher(_to_app_queue(name)) for name in self.queues}

    def check(self, **_: object) -> list[checks.Error]:
        """Let `manage.py check` find what would make every `enqueue` fail."""
        if not apps.is_installed(RECEIVER_APP):
            return [checks.Error(f'TASKS[{self.alias!r}] needs "{RECEIVER_APP}" in INSTALLED_APPS', id="receiver.E001")]
        try:
            # Build the outbox row of a made-up task, only to validate the options.
            build_row(DJANGO_TASK_HANDLER, None, "key", self._submit_options("task", "queue"))
        except (sdk.InvalidRequest, TypeError) as error:
            return [checks.Error(f"TASKS[{self.alias!r}]['OPTIONS']: {error}", id="receiver.E002")]
        return []

    def validate_task(self, task: Task) -> None:
        """Raises the InvalidTask of the caller's package."""
        if self._api is default_api():
            super().validate_task(task)
        else:
            self._api.BaseTaskBackend.validate_task(self, task)
        # Django has no list of its tasks, but validates each when it is defined. So the App learns their names here.
        app.note_task(task.module_path, _to_app_queue(task.queue_name))

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        """Write the task into the outbox. Raises InvalidTask, TypeError, and InvalidRequest beyond Orbit's limits."""
        self.validate_task(task)
        api = self._api
        call = TaskCall(
            task=task.module_path,
            args=api.normalize_json(args),
            kwargs=api.normalize_json(kwargs),
            backend=self.alias,
            queue_name=task.queue_name,
            priority=int(task.priority),
            run_after=task.run_after,
            enqueued_at=timezone.now(),
        )
        key = _make_key(call.task)
        result = ready_result(api, str(key), call)
        # A worker will import the task by its path, as `ready_result` has done.
        if result.task.func is not task.func:
            raise api.InvalidTask(f"{call.task} is another task, which a worker would run instead of this one")
        not_before = task.run_after
        if not_before is not None and timezone.is_naive(not_before):
            not_before = timezone.make_aware(not_before, timezone.get_default_timezone())
        options = self._submit_options(call.task, call.queue_name) | {
            "priority": _to_orbit_priority(call.priority),
            "not_before": not_before,
        }
        if once.is_wholly_once(task.func):  # `@once` covers the whole function, so repeating the task is safe
            options = {"max_attempts": once.DEFAULT_MAX_ATTEMPTS, **options, "idempotent": True}
        try:
            # If the setting QUEUES is empty, Django allows any queue name. A worker cannot know such names in advance,
            # so those tasks go to the default queue.
            self._dispatchers.get(task.queue_name, _DISPATCHERS[DEFAULT_QUEUE]).submit(call, key=key, **options)
        except outbox.NoTransaction as no_transaction:
            # `submit` refuses to write outside of a transaction, but Django's `enqueue` must work there too.
            outages.retry_during_outage(partial(sending.commit, no_transaction.row))
        api.signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Read the receiver's tables. Raises TaskResultDoesNotExist, and InvalidTask if the task has left the code."""
        return task_results.read_result(self._api, result_id)

    def _submit_options(self, path: str, queue_name: str) -> Any:
        labels = {"task": path[-_MAX_LABEL_LENGTH:], "queue_name": queue_name[:_MAX_LABEL_LENGTH]}
        configured = {name: value for name, value in self.options.items() if name != "retry_on"}
        return {**_DEFAULT_OPTIONS, **configured, "labels": {**(self.options.get("labels") or {}), **labels}}


def _to_app_queue(name: object) -> str:
    """Return the App's queue for a queue of Django. A name that `--queues` could not express gets the default queue."""
    with suppress(sdk.InvalidConfiguration):
        return parse_queue_name(name)
    return DEFAULT_QUEUE


def _get_dispatcher(queue_name: str) -> AppTask[TaskCall, AttemptOutcome, Any]:
    """A dispatcher does not get the App's defaults, because Django's tasks take theirs from their backend."""
    with _DISPATCHERS_LOCK:
        if queue_name not in _DISPATCHERS:
            options: Any = {"queue_name": queue_name, "version": version_for_queue(queue_name)}
            _DISPATCHERS[queue_name] = app._define(DJANGO_TASK_HANDLER, _run_attempt, options)  # noqa: SLF001 - hidden from users only
        return _DISPATCHERS[queue_name]


def _make_key(path: str) -> str:
    """Return the idempotency key of a new task.

    After a restore, a result handler that calls `enqueue` can be called again for the same result, and must not submit
    a second task. So there the key is derived from the event.

    A handler for a batch of results has no single event. It would have to pass a key, but `enqueue` has no parameter
    for one. So this raises NotDerivable.
    """
    try:
        return generate_key(path)
    except NotDerivable as error:
        raise NotDerivable(
            f"{error}, which takes an @app.task. Only a receiver's function without batch=True can enqueue"
        ) from None


def _to_orbit_priority(priority: int) -> int:
    """Map Django's priority (-100 to 100) to Orbit's (0 to 9). Only 0 becomes 4, so even 1 and -1 have an effect."""
    return 4 + (priority // 25 if priority <= 0 else (priority + 19) // 20)


def _run_attempt(call: TaskCall, context: sdk.TaskContext) -> AttemptOutcome:
    """Run one attempt of a Django task, in a worker. Raises WorkerFailure with the traceback.

    If the worker stops the task, that exception passes through, and `task_finished` is not sent. An exception of a
    signal's listener is logged, and does not fail the task.
    """
    now = timezone.now()
    outcome = AttemptOutcome(attempt=context.attempt_number, started_at=now, finished_at=now)
    try:
        # The payload names no package, so a waiting task still runs after its code has changed to the other one.
        _, api = import_task(call.task, default_api())
        result = running_result(api, ready_result(api, context.key or context.task_id, call), outcome.attempt, now)
    except Exception as error:
        # A retry is safe, because nothing has run. During a deployment, the next worker may have the task's code.
        _record_error(outcome, error)
        raise sdk.WorkerFailure("TASK_NOT_LOADED", retryable=True, details=outcome) from error
    backend = result.task.get_backend()
    if (attempt := ATTEMPT.get()) is not None:
        # All Django tasks share the dispatcher, so the dispatcher's own options cannot say whether this task may be
        # repeated.
        attempt.is_idempotent = backend.options.get("idempotent", False)
    api.signals.task_started.send_robust(type(backend), task_result=result)
    try:
        context_args = [api.base.TaskContext(task_result=result)] if result.task.takes_context else []
        # While MySQL is unavailable, an `enqueue` in the task waits for it, until the task is told to stop.
        with outages.waiting_out_outages(outages.OutageWaiter(context.cancelled.wait)):
            value = call_to_end(attempt, partial(result.task.call, *context_args, *result.args, **result.kwargs))
        if attempt is not None:
            attempt.transactions.reopen()  # listeners of the signal `task_finished` may begin transactions again
        outcome.return_value = api.normalize_json(value)
        outcome.finished_at = timezone.now()
        _require_storable(outcome)
    except (KeyboardInterrupt, Stopped):  # the worker has told the task to stop, which is no failure of the task
        raise
    except BaseException as error:
        _record_error(outcome, error)
        # The signal is sent inside the `except` block, so that Django logs the traceback.
        api.signals.task_finished.send_robust(type(backend), task_result=finished_result(api, result, outcome))
        if isinstance(error, sdk.WorkerFailure):
            raise sdk.WorkerFailure(
                error.code, retryable=error.retryable, details=outcome, retry_after_s=error.retry_after_s
            ) from error
        retryable = backend.options.get("idempotent", False) or may_retry(error, getattr(backend, "retry_on", ()))
        raise sdk.WorkerFailure(TASK_RAISED, retryable=retryable, details=outcome) from error
    api.signals.task_finished.send_robust(type(backend), task_result=finished_result(api, result, outcome))
    return outcome


def _require_storable(outcome: AttemptOutcome) -> None:
    """Raise ValueError if the return value cannot be stored.

    Without this check, the task would wait for an operator's review, but Django's users expect it to fail.
    """
    limits = sdk.Limits()
    try:
        text_of(outcome, limits)
    except Unfit as error:
        raise ValueError(f"the return value cannot be stored as JSON: {error.part}") from None
    except TooLarge:
        raise ValueError(f"the return value makes the result larger than {limits.result_bytes} bytes") from None


def _record_error(outcome: AttemptOutcome, error: BaseException) -> None:
    text = "".join(cut_traceback(error).format()).encode(errors="backslashreplace").decode()
    if len(text) > 2 * _TRACEBACK_EDGE_LENGTH:
        text = f"{text[:_TRACEBACK_EDGE_LENGTH]}\n[...]\n{text[-_TRACEBACK_EDGE_LENGTH:]}"
    outcome.error = error_fields(f"{type(error).__module__}.{type(error).__qualname__}", text)
    outcome.return_value, outcome.finished_at = None, timezone.now()
    outcome.exception, outcome.line = class_name(error), portable_line(error)


_get_dispatcher(DEFAULT_QUEUE)
