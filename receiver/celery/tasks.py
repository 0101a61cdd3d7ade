"""Give an App a handler for each task of its Celery app, and the functions for their results."""

from __future__ import annotations

import dataclasses
from contextlib import AbstractContextManager, suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from celery.app import trace
from kombu.exceptions import EncodeError
from kombu.utils import json
from msgspec import Raw

from orbit.protocol.celery_names import name_of
from orbit.protocol.limits import Limits
from orbit.runtime.exceptions import class_name, line_of
from orbit.runtime.settings import SettingsError
from orbit.runtime.task_logs import enter_task
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.runner.handlers import TaskContext, WorkerFailure, register
from orbit.sdk.runner.service import registry_of
from orbit.sdk.usercode.named import NotFound
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.app import exactly_once
from receiver.app.queues import version_of
from receiver.app.signatures import with_result
from receiver.celery import bodies, django_results, failures, outages, revoking, writing
from receiver.celery.apps import FUNCTIONS, TRANSPORT
from receiver.celery.gate import CeleryGate
from receiver.celery.messages import (
    ANNOUNCE,
    CARRIER,
    LARGE,
    LARGE_ANNOUNCE,
    MAPS,
    PAYLOAD_VERSION,
    announcement,
    body_in,
    is_exactly_once,
    queue_of,
)
from receiver.celery.running import CODES_KNOWN_TO_CELERY, NON_FINAL_CODES, Run
from receiver.celery.transport import Transport
from receiver.handler.function import Function
from receiver.handler.origin import ORIGIN, Origin
from receiver.handler.router import STATES, NoRoute, Router
from receiver.inbox.attempts import attempt_of
from receiver.outbox.request import task_in
from receiver.outbox.revocations import REVOKED

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.app.definition import App
    from receiver.handler.transaction import SyncTransaction, Transaction

_LIMITS: Final = Limits()
_FAILURES: Final = frozenset(STATES) - {"SUCCEEDED"}
_REQUEST: Final = "SELECT request FROM receiver_outbox WHERE operation_key = :key LIMIT 1"


class Tasks:
    """The Celery tasks of an App. Raises SettingsError."""

    def __init__(self, app: App) -> None:
        self._app, self._celery = app, app.celery
        self._names: set[str] = set()
        self._queues: set[str] = set()
        self._functions = 0
        self._keeps_value: set[str] = set()
        self._failures = Router()
        self._failures.ignore("*")
        if not isinstance(self._celery.connection_for_write().transport, Transport):
            problem = f'must be "{TRANSPORT}", and broker_url must have no + before its ://'
            raise SettingsError("Celery's broker_transport", problem)
        try:
            self._celery.loader.init_worker()
        except Exception as error:  # noqa: BLE001 - the application's modules can do anything
            problem = f"cannot be imported: {class_name(error)} at {line_of(error)}"
            raise SettingsError("Celery's tasks", str(NotFound(problem, error))) from None
        trace.setup_worker_optimizations(self._celery, Run.hostname)
        for name in (CARRIER, LARGE):
            app.on(name)(self._pass_on)
        app.add_handler(register(self._announce_revocation, ANNOUNCE, revoking.NOTICE_VERSION, PAYLOAD_VERSION), None)
        self.gate = registry_of(app).gate = CeleryGate(app)

    def add_new(self) -> None:
        """Add the tasks, queues and result functions that Celery has got since the last call. Raises SettingsError."""
        celery = self._celery
        try:
            for name in sorted(celery.tasks.keys() - self._names):
                self._add(celery.tasks[name])
                self._names.add(name)
            for queue in sorted(celery.amqp.queues.keys() - self._queues):
                self._add_queue(queue)
                self._queues.add(queue)
            for task, success, function in FUNCTIONS[self._functions :]:
                if task.name in self._names:
                    self._attach(celery.tasks[task.name], success, function)
                self._functions += 1
        except (InvalidConfiguration, TypeError, ValueError) as error:
            raise SettingsError("Celery's tasks", f"cannot be used: {error}") from None

    def _add_queue(self, queue: str) -> None:
        """Add the handlers that all tasks of a queue share."""
        functions = {
            CARRIER: self._run,
            ANNOUNCE: self._announce,
            LARGE: bodies.running(self._run),
            LARGE_ANNOUNCE: bodies.announcing(self._announce),
        }
        for name, function in functions.items():
            self._app.add_handler(register(function, name, version_of(queue), PAYLOAD_VERSION), queue)

    def _add(self, task: Any) -> None:
        name = name_of(task.name)
        self._app.add_handler(register(self._run, name, "v1", PAYLOAD_VERSION), queue_of(self._celery, task.name))
        self._app.on(name, state=_FAILURES)(self._failed)
        if is_exactly_once(task):
            self._app.add_body(CARRIER, PAYLOAD_VERSION, Function(self._pass_on))
            for caller in (name, *MAPS):
                self._app.add_body(caller, PAYLOAD_VERSION, Function(self._run_body))

    def _attach(self, task: Any, success: bool, function: Any) -> None:
        if not success:
            self._failures.on(name_of(task.name))(function)
        elif is_exactly_once(task):
            raise TypeError(f"{task.name}: {exactly_once.NO_ON_SUCCESS}")
        else:
            self._app.on(name_of(task.name), state="SUCCEEDED")(with_result(function, task.run))
            self._keeps_value.add(task.name)

    def _task_of(self, message: dict[str, Any]) -> Any:
        if (task := self._celery.tasks.get(message["headers"]["task"])) is None:
            raise WorkerFailure("TASK_NOT_LOADED", retryable=True)  # during a deploy, the next worker may have it
        return task

    def _run(self, payload: Raw, context: TaskContext) -> object:
        message = json.loads(bytes(payload))
        task = self._task_of(message)
        # With a rate limit, an earlier attempt may only have come before its turn.
        redelivered = context.effect_uncertain if task.rate_limit else context.attempt_number > 1
        with _waiting_for_mysql(task.backend, context):
            run = Run(task, message, redelivered=redelivered)
            run.receive()
            if body_in(self._celery, message) is not None:  # only now, because `Run` checks the content type
                return exactly_once.hand_back(context.task_id, PAYLOAD_VERSION, payload, quiet=run.is_quiet())
            value = run.execute(context)
        if task.name in self._keeps_value:
            return value
        with suppress(Unfit, TooLarge):  # Celery allows any value, and nothing here needs it
            if not task.ignore_result and (text := text_of(value, _LIMITS)) is not None:
                return Raw(text.encode())
        return None

    def _run_body(self, tx: SyncTransaction, event: Event) -> None:
        enter_task(event.task_id, event.handler, event.labels)
        message = json.loads(exactly_once.payload_in(event))
        task, attempt = self._task_of(message), attempt_of(event.event_id)
        run = Run(task, message)
        if (called := body_in(self._celery, message)) is None:
            raise NoRoute  # a map of a task that has lost the option, or that only a newer release knows
        more = {"tx": tx} if exactly_once.takes_tx(called.run) else {}
        try:
            if end := run.execute_body(called, more, attempt, is_quiet=exactly_once.is_quiet(event)):
                writing.write(announcement(message, **end))
        except (EncodeError, InvalidRequest) as error:
            # A value that cannot be announced counts as the body's exception.
            raise failures.answer_to(error, task, delivered=attempt > 0) from None

    def _announce(self, payload: Raw, context: TaskContext) -> None:
        message = json.loads(bytes(payload))
        ORIGIN.set(Origin(ANNOUNCE, context.key))  # so that another attempt sends no callback twice
        task = self._task_of(message)
        with _waiting_for_mysql(task.backend, context):
            Run(task, message).announce(message["end"])

    def _announce_revocation(self, notice: dict[str, list[str]], context: TaskContext) -> None:
        with _waiting_for_mysql(self._celery.backend, context):
            revoking.tell_backend(self._celery, notice)

    async def _failed(self, tx: Transaction, event: Event) -> None:
        if event.error_code in NON_FINAL_CODES and event.state != "NEEDS_REVIEW":
            return
        # Celery has learnt of such a failure when the task came to need its review.
        resolved_by_person = event.state == "FAILED" and not (event.attempt_id or event.decision)
        if event.error_code not in CODES_KNOWN_TO_CELERY and not resolved_by_person:
            await self._send_announcement(tx, event)
        await self._failures(tx, event)

    async def _send_announcement(self, tx: Transaction, event: Event) -> None:
        end = {"state": event.state, "code": event.error_code}
        if event.error_code == REVOKED and event.result:
            end |= json.loads(event.result)  # the signal that has terminated the task
        for (request,) in await tx.fetch(_REQUEST, {"key": event.key}):
            sent = task_in(request, event.queue_id)
            if sent.payload_version == PAYLOAD_VERSION:
                task = announcement(json.loads(bytes(sent.payload)), **end)
                for statement in writing.statements(task):
                    await tx.execute(statement)

    async def _pass_on(self, tx: Transaction, event: Event) -> None:
        await self._app(tx, dataclasses.replace(event, handler=event.labels["task"]))


def _waiting_for_mysql(backend: Any, context: TaskContext) -> AbstractContextManager[None]:
    django_results.let_wait(backend)
    return outages.in_task(context)


tasks_of: Final = cache(Tasks)
