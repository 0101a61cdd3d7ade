"""Register the tasks of a Celery app with our `App`, so that `receiver work` runs them and processes their results.

Orbit routes by handler name and version, so `version_for_queue` encodes the name of a Celery queue in a version. For a
task `shop.charge` and a Celery queue "mail", these handlers are registered:

| for                                            | handler name        | version      | in workers of   |
| ---------------------------------------------- | ------------------- | ------------ | --------------- |
| the task, in its usual queue                   | `shop.charge`       | `v1`         | that queue      |
| any task sent to "mail" instead of that queue  | OTHER_QUEUE_HANDLER | `queue.mail` | "mail"          |
| a large message in "mail"                      | LARGE_HANDLER       | `queue.mail` | "mail"          |
| an announcement in "mail"                      | ANNOUNCE_HANDLER    | `queue.mail` | "mail"          |
| the same, if it needs our result backend       | ANNOUNCE_HANDLER    | `end.mail`   | "mail"          |
| other internal tasks of that backend           | ANNOUNCE_HANDLER    | `end`        | all queues      |
| a notice that tasks were revoked               | ANNOUNCE_HANDLER    | `revocation` | all queues      |

The handlers of "mail" are *shared* by all tasks, so the label `task` has the name of the Celery task.
"""

from __future__ import annotations

import dataclasses
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

from celery.app import trace

from orbit.protocol.celery_names import LARGE_HANDLER, OTHER_QUEUE_HANDLER, name_of
from orbit.runtime.settings import SettingsError
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.handlers import register
from orbit.sdk.runner.service import registry_of
from orbit.sdk.usercode.named import not_imported
from receiver.app.encrypted import handler_for_key
from receiver.app.queues import version_for_queue
from receiver.app.signatures import with_decoded_result
from receiver.celery import backend, failures
from receiver.celery.apps import RESULT_FUNCTIONS, TRANSPORT
from receiver.celery.messages.conversion import (
    ANNOUNCE_HANDLER,
    ANY_WORKER_VERSION,
    LARGE_ANNOUNCE_HANDLER,
    PAYLOAD_VERSION,
    backend_version_of,
    is_exactly_once,
    routed_queue_of,
)
from receiver.celery.running import announcing, bodies, exactly_once
from receiver.celery.running.handlers import Handlers
from receiver.celery.sending import misspelt, revoking
from receiver.celery.tracer import aio_pool, awaiting
from receiver.celery.tracer.run import CODES_KNOWN_TO_CELERY, NON_FINAL_CODES, TracedRun
from receiver.celery.transport import Transport
from receiver.celery.worker.gate import CeleryGate
from receiver.core.handler.function import UserFunction
from receiver.core.handler.router import STATES, Router
from receiver.core.records import hand_backs

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import RegisteredHandler
    from receiver.app.definition import App
    from receiver.core.handler.transaction import Transaction

_FAILURE_STATES: Final = frozenset(STATES) - {"SUCCEEDED"}


class TaskRegistrar:
    """Registers the Celery tasks of an App. Raises SettingsError."""

    def __init__(self, app: App) -> None:
        self._app, self._celery = app, app.celery
        self._task_names: set[str] = set()
        self._queue_names: set[str] = set()
        self._attached_function_count = 0
        self._has_backend = backend.is_used_by(self._celery)
        self._handlers = Handlers(self._celery)
        # The application's `on_failure` functions, by task name. `ignore("*")` lets a task have none.
        self._failure_functions = Router()
        self._failure_functions.ignore("*")
        if not isinstance(self._celery.connection_for_write().transport, Transport):
            problem = f'must be "{TRANSPORT}", and broker_url must have no + before its ://'
            if unread := misspelt.check_prefixed_setting(self._celery, "broker_transport"):
                problem = "is not set. {}; {}".format(*unread)
            raise SettingsError("Celery's broker_transport", problem)
        try:
            self._celery.loader.init_worker()
        except Exception as error:  # noqa: BLE001 - the application's modules can do anything
            raise SettingsError("Celery's tasks", str(not_imported(error))) from None
        # This must come before the next line, which builds the tracers.
        aio_pool.bypass_tracer()
        trace.setup_worker_optimizations(self._celery, TracedRun.hostname)
        for name in (OTHER_QUEUE_HANDLER, LARGE_HANDLER):
            app.on(name)(self._dispatch_by_task_label)
            self._add_resubmission(name)
        revocation_handler = register(
            self._handlers.announce_revocation, ANNOUNCE_HANDLER, revoking.NOTICE_VERSION, PAYLOAD_VERSION
        )
        app.add_handler(revocation_handler, None)
        if self._has_backend:
            self._add_announcement_handlers(self._handlers.run_for_any_worker, ANY_WORKER_VERSION, None)
        self.gate = registry_of(app).gate = CeleryGate(app)

    def add_new(self) -> None:
        """Register the tasks, queues and result functions that are new since the last call. Raises SettingsError."""
        celery = self._celery
        try:
            for name in sorted(celery.tasks.keys() - self._task_names):
                self._add_task(celery.tasks[name])
                self._task_names.add(name)
            for queue in sorted(celery.amqp.queues.keys() - self._queue_names):
                self._add_queue(queue)
                self._queue_names.add(queue)
            for task, is_for_success, function in RESULT_FUNCTIONS[self._attached_function_count :]:
                if task.name in self._task_names:
                    self._attach_result_function(celery.tasks[task.name], is_for_success, function)
                self._attached_function_count += 1
        except (InvalidConfiguration, TypeError, ValueError) as error:
            raise SettingsError("Celery's tasks", f"cannot be used: {error}") from None

    def _add_queue(self, queue: str) -> None:
        self._add_task_handler(OTHER_QUEUE_HANDLER, version_for_queue(queue), queue)
        self._add_handler(bodies.wrap_task_handler(self._handlers.run), LARGE_HANDLER, version_for_queue(queue), queue)
        self._add_announcement_handlers(self._handlers.announce, version_for_queue(queue), queue)
        if self._has_backend:
            self._add_announcement_handlers(self._handlers.announce, backend_version_of(queue), queue)

    def _add_announcement_handlers(self, announce: bodies.Handler, version: str, queue: str | None) -> None:
        for name, function in {
            ANNOUNCE_HANDLER: announce,
            LARGE_ANNOUNCE_HANDLER: bodies.wrap_announcement_handler(announce),
        }.items():
            self._add_handler(function, name, version, queue)

    def _add_handler(self, function: bodies.Handler, name: str, version: str, queue: str | None) -> None:
        """Register a handler, and once more for each encryption key, so that it also runs encrypted messages."""
        handler = register(function, name, version, PAYLOAD_VERSION)
        self._app.add_handler(handler, queue)
        self._app.for_each_key(lambda key_id: self._app.add_handler(handler_for_key(handler, key_id), queue))

    def _add_task_handler(self, name: str, version: str, queue: str) -> None:
        self._add_handler(self._handlers.run, name, version, queue)
        in_replay = register(self._handlers.repeat, name, version, PAYLOAD_VERSION)

        def add(handler: RegisteredHandler) -> None:
            self._app.replay_handlers[handler.capability] = lambda payload: (
                handler if self._handlers.can_repeat(payload) else None
            )

        add(in_replay)
        self._app.for_each_key(lambda key_id: add(handler_for_key(in_replay, key_id)))

    def _add_resubmission(self, name: str) -> None:
        for tag in hand_backs.CELERY_BODIES:
            self._app.add_resubmission(name, tag, UserFunction(self._handlers.resubmit))

    def _add_task(self, task: Any) -> None:
        failures.register_task_code(task)
        awaiting.prepare_task(task)
        exactly_once.prepare_task(task)
        self._app.has_exactly_once |= is_exactly_once(task)
        name = name_of(task.name)  # Orbit allows fewer characters in a name than Celery
        queue = routed_queue_of(self._celery, task.name)
        self._add_task_handler(name, "v1", queue)
        self._add_resubmission(name)
        # Celery's start-up banner leaves built-in tasks out in the same way.
        if not task.name.startswith("celery."):
            self._app.note_task(task.name, queue)
        self._app.on(name, state=_FAILURE_STATES)(partial(self._on_failure_event, task))
        if self._has_backend:  # for a success that an operator has declared, this replaces the usual result function
            self._app.add_resolution(name, UserFunction(partial(self._on_resolved_as_success, task)))

    def _attach_result_function(self, task: Any, is_for_success: bool, function: Any) -> None:
        if not is_for_success:
            self._failure_functions.on(name_of(task.name))(function)
        else:
            self._app.on(name_of(task.name), state="SUCCEEDED")(with_decoded_result(function, task.run))
            self._handlers.keeps_value.add(task.name)

    async def _on_failure_event(self, task: Any, tx: Transaction, event: Event) -> None:
        # A retry, Ignore or a requeue ends the task in Orbit, but is no failure for Celery. NEEDS_REVIEW always counts
        # as one.
        if event.error_code in NON_FINAL_CODES and event.state != "NEEDS_REVIEW":
            return
        # An event has an `attempt_id` if it comes from a worker's attempt, and a `decision` if Orbit has decided how
        # the task goes on. A failure with neither is an operator's verdict on a task in NEEDS_REVIEW. Celery has
        # already learnt of the failure when the task entered that state.
        is_resolved_by_operator = event.state == "FAILED" and not (event.attempt_id or event.decision)
        has_backend = self._handlers.has_our_backend(task)
        # An operator who cancels a task chooses the error code freely. So even a code from CODES_KNOWN_TO_CELERY does
        # not mean that Celery has seen this cancellation.
        is_cancelled_by_operator = event.state == "CANCELLED" and not event.attempt_id and has_backend
        is_known_to_celery = event.error_code in CODES_KNOWN_TO_CELERY or is_resolved_by_operator
        if is_cancelled_by_operator or not is_known_to_celery:
            await announcing.send_announcement(tx, event, task, has_backend=has_backend)
        await self._failure_functions(tx, event)

    async def _on_resolved_as_success(self, task: Any, tx: Transaction, event: Event) -> None:
        """Handle an operator's decision that a task has succeeded. Its chain goes on with the value that they gave."""
        from receiver.core.handler import transaction  # a process that only defines tasks needs no SQLAlchemy
        from receiver.core.handler.running import invoke

        if self._handlers.has_our_backend(task):
            await announcing.send_announcement(tx, event, task, has_backend=True)
        # Also call the result function that an ordinary success would have got, such as the task's `on_success`.
        if (function := self._app.own_function_for(event)) is not None:
            await invoke.run(function, transaction.call_of(tx), [event])

    async def _dispatch_by_task_label(self, tx: Transaction, event: Event) -> None:
        await self._app(tx, dataclasses.replace(event, handler=event.labels["task"]))


registrar_for: Final = cache(TaskRegistrar)
