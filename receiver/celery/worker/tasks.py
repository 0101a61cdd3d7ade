"""Give an App a handler for each task of its Celery app, and the functions for their results."""

from __future__ import annotations

import dataclasses
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

from celery.app import trace
from kombu.exceptions import EncodeError
from msgspec import Raw

from orbit.protocol.celery_names import name_of
from orbit.protocol.limits import Limits
from orbit.runtime.exceptions import class_name, line_of
from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.runtime.task_logs import enter_task
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.runner.handlers import TaskContext, WorkerFailure, register
from orbit.sdk.runner.service import registry_of
from orbit.sdk.usercode.named import NotFound
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.app import exactly_once
from receiver.app.encrypted import encrypting_failures, for_key, result_for
from receiver.app.queues import version_of
from receiver.app.signatures import with_result
from receiver.celery import backend, failures
from receiver.celery.apps import FUNCTIONS, TRANSPORT
from receiver.celery.messages import encrypted
from receiver.celery.messages.conversion import (
    ANNOUNCE,
    ANY_WORKER,
    CARRIER,
    LARGE,
    LARGE_ANNOUNCE,
    MAPS,
    PAYLOAD_VERSION,
    announcement,
    backend_version_of,
    body_in,
    body_mark,
    for_backend,
    is_exactly_once,
    message_in,
    queue_of,
)
from receiver.celery.other_backends import django_results
from receiver.celery.results import packing
from receiver.celery.results.reporting import with_end
from receiver.celery.running import announcing, bodies
from receiver.celery.sending import outages, revoking, writing
from receiver.celery.sending.collecting import Collector
from receiver.celery.tracer.run import CODES_KNOWN_TO_CELERY, COMMITTED, NON_FINAL_CODES, Run
from receiver.celery.transport import Transport
from receiver.celery.worker.gate import CeleryGate
from receiver.encryption.cipher import RESTORE_KEY, Damaged, KeyMissing, length_for
from receiver.handler.function import Function
from receiver.handler.origin import ORIGIN, Origin
from receiver.handler.router import STATES, NoRoute, Router
from receiver.inbox.attempts import attempt_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit.protocol.events.event import Event
    from receiver.app.definition import App
    from receiver.celery.messages.conversion import Message
    from receiver.handler.transaction import SyncTransaction, Transaction

KEY_MISSING: Final = "KEY_MISSING"

_LIMITS: Final = Limits()
_FAILURES: Final = frozenset(STATES) - {"SUCCEEDED"}

_log: Final = get_logger(__name__)


class Tasks:
    """The Celery tasks of an App. Raises SettingsError."""

    def __init__(self, app: App) -> None:
        self._app, self._celery = app, app.celery
        self._names: set[str] = set()
        self._queues: set[str] = set()
        self._functions = 0
        self._has_backend = backend.is_used_by(self._celery)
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
        if self._has_backend:
            self._add_announcers(self._run_for_any_worker, ANY_WORKER, None)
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
        for name, function in {CARRIER: self._run, LARGE: bodies.running(self._run)}.items():
            self._add_handler(function, name, version_of(queue), queue)
        self._add_announcers(self._announce, version_of(queue), queue)
        if self._has_backend:
            self._add_announcers(self._announce, backend_version_of(queue), queue)

    def _add_announcers(self, announce: bodies.Handler, version: str, queue: str | None) -> None:
        for name, function in {ANNOUNCE: announce, LARGE_ANNOUNCE: bodies.announcing(announce)}.items():
            self._add_handler(function, name, version, queue)

    def _add_handler(self, function: bodies.Handler, name: str, version: str, queue: str | None) -> None:
        """The same function also runs encrypted messages."""
        handler = register(function, name, version, PAYLOAD_VERSION)
        self._app.add_handler(handler, queue)
        self._app.for_each_key(lambda key_id: self._app.add_handler(for_key(handler, key_id), queue))

    def _add(self, task: Any) -> None:
        name = name_of(task.name)
        queue = queue_of(self._celery, task.name)
        self._add_handler(self._run, name, "v1", queue)
        if not task.name.startswith("celery."):  # Celery's banner leaves its own tasks out in the same way
            self._app.note_task(task.name, queue)
        self._app.on(name, state=_FAILURES)(partial(self._failed, task))
        if self._has_backend:
            self._app.add_resolution(name, Function(partial(self._resolved, task)))
        for versions in exactly_once.CELERY_BODIES if is_exactly_once(task) else ():
            for carrier in (CARRIER, LARGE):
                self._app.add_body(carrier, versions, Function(self._pass_on))
            for caller in (name, *MAPS):
                self._app.add_body(caller, versions, Function(self._run_body))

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

    def _collects(self, task: Any) -> bool:
        """Whether a task has our result backend. It can have another one than its app."""
        return self._has_backend and isinstance(task.backend, backend.Backend)

    def _message_in(self, payload: Raw) -> Message:
        """Raises WorkerFailure."""
        with _needing_keys():
            return encrypted.as_defined(self._celery, message_in(bytes(payload)))

    def _run(self, payload: Raw, context: TaskContext) -> object:
        message = self._message_in(payload)
        task, headers = self._task_of(message), message["headers"]
        work = partial(self._run_message, task, message, payload, context)
        with _waiting_for_mysql(task.backend, context), encrypted.running(message):
            if not self._collects(task):
                return _encrypting(work, context) if encrypted.is_running() else work()
            collector = Collector(context.task_id, headers["id"], is_retry=context.retry_of is not None)
            return with_end(work, collector, headers, context, keeps_value=task.name in self._keeps_value)

    def _run_message(self, task: Any, message: Message, payload: Raw, context: TaskContext) -> object:
        # With a rate limit, an earlier attempt may only have come before its turn.
        redelivered = context.effect_uncertain if task.rate_limit else context.attempt_number > 1
        run = Run(task, message, redelivered=redelivered)
        run.receive()
        if body_in(self._celery, message) is not None:  # only now, because `Run` checks the content type
            commits_end = self._collects(task)
            versions = body_mark(message, commits_end=commits_end)
            return exactly_once.hand_back(
                context.task_id, versions, payload, quiet=run.is_quiet(commits_end=commits_end)
            )
        value = run.execute(context)
        if task.name in self._keeps_value:
            return value
        with suppress(Unfit, TooLarge):  # Celery allows any value, and nothing here needs it
            if not task.ignore_result and (text := text_of(value, _LIMITS)) is not None:
                value = Raw(text.encode())
                return None if encrypted.is_running() and length_for(len(value)) > packing.ROOM else value
        return None

    def _run_body(self, tx: SyncTransaction, event: Event) -> None:
        enter_task(event.task_id, event.handler, event.labels)
        message = encrypted.as_defined(self._celery, message_in(exactly_once.payload_in(event)))
        with encrypted.running(message):
            self._run_body_of(message, tx, event)

    def _run_body_of(self, message: Message, tx: SyncTransaction, event: Event) -> None:
        task, attempt = self._task_of(message), attempt_of(event.event_id)
        run = Run(task, message)
        if (called := body_in(self._celery, message)) is None:
            raise NoRoute  # a map of a task that has lost the option, or that only a newer release knows
        more = {"tx": tx} if exactly_once.takes_tx(called.run) else {}
        execute, is_quiet = partial(run.execute_body, called, more, attempt), exactly_once.is_quiet(event)
        # The result decides, and not this process's setting alone, so that a replay gives the steps the same keys.
        is_meant_to_commit_end = exactly_once.versions_in(event) == exactly_once.CELERY_WITH_END
        try:
            if is_meant_to_commit_end and self._collects(task):
                collector = Collector(event.task_id, message["headers"]["id"])
                with run.collecting_body(event.key or event.task_id, collector):
                    end = execute(is_quiet=is_quiet)
                _commit_with_body(tx, event, collector)
                if end:
                    writing.write(for_backend(announcement(message, **end, **{COMMITTED: True}), message["queue"]))
            elif end := execute(is_quiet=is_quiet and not (is_meant_to_commit_end and run.needs_value)):
                writing.write(announcement(message, **end))
        except (EncodeError, InvalidRequest) as error:
            # A value that cannot be announced counts as the body's exception.
            raise failures.answer_to(error, task, delivered=attempt > 0) from None

    def _announce(self, payload: Raw, context: TaskContext) -> object:
        message = self._message_in(payload)
        ORIGIN.set(Origin(ANNOUNCE, context.key))  # so that another attempt sends no callback twice
        task = self._task_of(message)
        with _waiting_for_mysql(task.backend, context), encrypted.running(message):
            if self._collects(task):
                return announcing.run_with_backend(task, message, context)
            Run(task, message).announce(message["end"])
        return None

    def _run_for_any_worker(self, payload: Raw, context: TaskContext) -> object:
        message = self._message_in(payload)
        with outages.in_task(context), encrypted.running(message), _needing_keys():
            return announcing.run_for_any_worker(self._celery, message, context)

    def _announce_revocation(self, notice: dict[str, list[str]], context: TaskContext) -> None:
        with _waiting_for_mysql(self._celery.backend, context):
            revoking.tell_backend(self._celery, notice)

    async def _failed(self, task: Any, tx: Transaction, event: Event) -> None:
        if event.error_code in NON_FINAL_CODES and event.state != "NEEDS_REVIEW":
            return
        # Celery has learnt of such a failure when the task came to need its review.
        resolved_by_person = event.state == "FAILED" and not (event.attempt_id or event.decision)
        # Without an attempt, a code is a person's own choice.
        is_cancelled_by_person = event.state == "CANCELLED" and not event.attempt_id and self._collects(task)
        if is_cancelled_by_person or (event.error_code not in CODES_KNOWN_TO_CELERY and not resolved_by_person):
            await announcing.send(tx, event, task, has_backend=self._collects(task))
        await self._failures(tx, event)

    async def _resolved(self, task: Any, tx: Transaction, event: Event) -> None:
        """A person has decided that a task has succeeded, so its chain goes on with the value that they have given."""
        from receiver.handler import running, transaction  # a process that only defines tasks needs no SQLAlchemy

        if self._collects(task):
            await announcing.send(tx, event, task, has_backend=True)
        if (function := self._app.own_function_for(event)) is not None:
            await running.run(function, transaction.call_of(tx), [event])

    async def _pass_on(self, tx: Transaction, event: Event) -> None:
        await self._app(tx, dataclasses.replace(event, handler=event.labels["task"]))


@contextmanager
def _needing_keys() -> Iterator[None]:
    """For a block that has no effect. A task's version names one key, but the task of a chord can need others."""
    try:
        yield
    except KeyMissing as error:
        _log.error("encryption key missing", reason=str(error), todo=RESTORE_KEY)
        raise WorkerFailure(KEY_MISSING, retryable=True, details={"reason": str(error)}) from None
    except Damaged as error:
        raise WorkerFailure("INVALID_PAYLOAD", details={"reason": str(error)}) from None


def _encrypting(work: Callable[[], object], context: TaskContext) -> object:
    """Run an encrypted task that has another result backend. With ours, `with_end` does this."""
    with encrypting_failures(context.task_id):
        value = work()
    return value if exactly_once.hands_back(context.task_id, value) else result_for(value, context.task_id)


def _commit_with_body(tx: SyncTransaction, event: Event, collector: Collector) -> None:
    from receiver.flows.conclusion import add_end  # a process that only defines tasks needs no lane
    from receiver.handler.transaction import call_of

    end, before = packing.unbounded(collector)
    for writes in before:
        writing.write_row(None, writes)
    if not collector.is_empty:
        add_end(call_of(tx).dbapi.transaction, event, end)


def _waiting_for_mysql(result_backend: Any, context: TaskContext) -> AbstractContextManager[None]:
    django_results.let_wait(result_backend)
    return outages.in_task(context)


tasks_of: Final = cache(Tasks)
