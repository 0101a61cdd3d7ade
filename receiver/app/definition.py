"""`App`: one definition gives a task its name, its options, its worker, and the functions for its result.

As a `WorkerRunner`, an App runs the tasks. Each function is registered as a *handler* under a *capability*: the task's
name and its two *versions*, which are the options `version` and `payload_version`. Orbit only gives a task to a worker
that has declared all three, so a new version keeps a changed task away from old workers.

Methods that say "Not for applications" have public names only because other modules of the receiver call them.
"""

from __future__ import annotations

import os
import typing
from functools import partial
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, Unpack, overload

import msgspec

from orbit.protocol.celery import PAYLOAD_VERSION as CELERY_PAYLOAD_VERSION
from orbit.protocol.marker import awaits_body
from orbit.protocol.worker.frames import CAPABILITIES_MAX, Capability
from orbit.runtime.settings import SettingsError
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.service import WorkerRunner, renew_worker
from receiver import features
from receiver.app import encrypted, exactly_once, once
from receiver.app.options import TaskDefaults, TaskOptions, parse_app_defaults
from receiver.app.queues import DEFAULT_QUEUE, check_queues_exist, parse_queue_names
from receiver.app.task import Task
from receiver.core.config.names import DEFAULT_NAME
from receiver.core.context.encryption_scope import note_decrypted
from receiver.core.handler.function import UserFunction
from receiver.core.handler.router import OTHER_TYPES, NoRoute, Router
from receiver.core.records import hand_backs
from receiver.encryption.keys import configured_keys
from receiver.flows.outcome import has_outcome, parse_result, strip_outcome

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
    from enum import Enum

    from orbit.mysql import transaction as mysql
    from orbit.protocol.events.event import Event
    from orbit.sdk import OrbitClient, RunnerCounts
    from orbit.sdk.runner.handlers import RegisteredHandler
    from receiver.core.handler.router import FollowUpWriter
    from receiver.outbox.request import Options

__all__ = ["App", "Task", "TaskOptions"]

T = TypeVar("T")
R = TypeVar("R")
P = ParamSpec("P")


class _Decorator(Protocol):
    """The type of `App.task`'s decorator. Its overloads give an async task the type of its awaited result."""

    @overload
    def __call__(
        self, function: Callable[Concatenate[T, P], Coroutine[Any, Any, R]], /
    ) -> Task[T, R, Callable[Concatenate[T, P], Coroutine[Any, Any, R]]]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[T, P], R], /) -> Task[T, R, Callable[Concatenate[T, P], R]]: ...
    @overload
    def __call__(
        self, function: Callable[[], Coroutine[Any, Any, R]], /
    ) -> Task[None, R, Callable[[], Coroutine[Any, Any, R]]]: ...
    @overload
    def __call__(self, function: Callable[[], R], /) -> Task[None, R, Callable[[], R]]: ...


class App(Router, WorkerRunner):
    """An application's tasks. It is the Router of their results and the WorkerRunner of their functions.

    So an App can be passed wherever a Router or a WorkerRunner is expected. `receiver work` runs both in one process.
    """

    def __init__(
        self,
        *,
        concurrency: int = 4,
        defaults: TaskDefaults | Mapping[str, Any] | None = None,
        processes: bool = False,
        max_tasks_per_child: int | None = None,
        max_bytes_per_child: int | None = None,
    ) -> None:
        """A worker runs at most `concurrency` tasks at a time. Raises InvalidConfiguration.

        `defaults` are options for all tasks. Those of a task's definition replace them. With `processes`, plain
        functions run in child processes, as WorkerRunner describes.
        """
        Router.__init__(self)
        WorkerRunner.__init__(
            self,
            concurrency=concurrency,
            processes=processes,
            max_tasks_per_child=max_tasks_per_child,
            max_bytes_per_child=max_bytes_per_child,
        )
        self.tasks: list[Task[Any, Any, Any]] = []
        self._defaults = parse_app_defaults(defaults, "defaults")
        self._queues: tuple[str, ...] | None = None
        self._queue_by_capability: dict[Capability, str | None] = {}
        """The queue of each handler. None means that the workers of all queues run it."""
        self._defined_tasks: set[tuple[str, str]] = set()
        """The name and the queue name of each task that the application has defined."""
        self._registry.wanted = self._serves_capability
        self._registry.group_of = self._group_of
        self._registry.queue_names = self.queues_by_capability
        self.replay_handlers: dict[Capability, Callable[[bytes], RegisteredHandler | None]] = {}
        """For a payload, each returns what a replay can call to write its lost rows again. Not for applications."""
        self._resubmissions: dict[tuple[str | None, str], UserFunction] = {}
        """The result functions for hand-backs, by name and versions."""
        self.has_exactly_once = False
        """Whether any task has that option. Not for applications."""
        self._celery_names: set[str] = set()
        self._per_key_handlers = encrypted.PerKeyHandlers()
        self._resolution_functions: dict[str, UserFunction] = {}
        """By the task's name, the function to call if an operator declares a task successful after a review."""
        self.celery: Any = None
        """The Celery app whose tasks this app also runs; see `receiver.celery.app_of`."""

    @property
    def concurrency(self) -> int:
        """How many tasks a worker runs at a time. A change only counts before the worker starts."""
        return self._registry.concurrency

    @concurrency.setter
    def concurrency(self, most: int) -> None:
        self._registry.set_concurrency(most)

    @property
    def queues(self) -> tuple[str, ...] | None:
        """The values of `queue_name` whose tasks this process takes, or None for all. Set it before the worker starts.

        It can be set to names, or to a text such as "mail,default", which raises InvalidConfiguration if it has none.
        """
        return self._queues

    @queues.setter
    def queues(self, names: str | Enum | Iterable[str | Enum] | None) -> None:
        self._queues = None if names is None else parse_queue_names(names)

    def taken(self) -> Mapping[Capability, RegisteredHandler]:
        """Return the handlers that this process takes tasks for: those of `handlers` that are in its `queues`.

        The registry calls the same handlers `offered`. Raises InvalidConfiguration for a queue without a task.
        """
        if self.handlers:
            check_queues_exist(self._queues or (), self.queue_names)
        return self._registry.offered

    @property
    def queue_names(self) -> set[str]:
        """The queues that have a task. Raises InvalidConfiguration."""
        return set(self.queues_by_capability().values())

    def queues_by_capability(self) -> dict[Capability, str]:
        """Return the `queue_name` of each task that has one. Not for applications. Raises InvalidConfiguration."""
        names = {capability: self._queue_by_capability.get(capability, DEFAULT_QUEUE) for capability in self.handlers}
        return {capability: name for capability, name in names.items() if name is not None}

    def discover(self) -> None:
        """Add the tasks of other frameworks, and the handlers for encrypted calls. Raises SettingsError."""
        if not self._registry.in_use:  # no handler can be added once the worker has started
            for feature in features.in_use():
                feature.add_tasks(self)
            self._per_key_handlers.add_missing()

    def _serves_capability(self, capability: Capability) -> bool:
        queue_name = self._queue_by_capability.get(capability, DEFAULT_QUEUE)
        return self._queues is None or queue_name is None or queue_name in self._queues

    def _group_of(self, capability: Capability) -> str | None:
        """Return the group of a handler. When tasks of several groups wait, the groups get free slots in turn.

        Celery's queues are such groups, and so are those of `exactly_once` tasks. For all other tasks, `queue_name`
        only says which workers take them.
        """
        takes_turns = capability.payload_version == CELERY_PAYLOAD_VERSION or capability in self.replay_handlers
        return self._queue_by_capability.get(capability) if takes_turns else None

    @property
    def handlers(self) -> Mapping[Capability, RegisteredHandler]:
        """The functions of all tasks, by name and versions. Raises InvalidConfiguration."""
        try:
            self.discover()
        except SettingsError as error:
            raise InvalidConfiguration(str(error)) from None
        return self._registry.handlers

    def task(self, name: str, **options: Unpack[TaskOptions]) -> _Decorator:
        """Return a decorator that defines a task. Its function takes `()`, `(payload)` or `(payload, context)`.

        The options are the defaults of `submit`. With `cron` or `every_s`, `receiver work` declares a schedule.
        `retry_on` has the exceptions that mean a certain failure, which may be retried. `queue_name` is for `queues`.
        With `exactly_once`, the function runs inside `once`, and a parameter `tx` gets the transaction.
        With `encrypted`, its payload and its result are only stored encrypted.
        Raises InvalidConfiguration, InvalidRequest and TypeError, which say what to change.
        """
        if not isinstance(typing.cast("object", name), str):
            raise TypeError('give the task a name that will never change, as in @app.task("shop.charge")')

        def define(function: Callable[..., Any]) -> Task[Any, Any, Any]:
            defaults = self._task_defaults()
            if options.get("exactly_once") or once.is_wholly_once(function):
                # `once` surrounds the whole function, so a second attempt cannot repeat its writes.
                defaults = {"max_attempts": once.DEFAULT_MAX_ATTEMPTS, **defaults, "idempotent": True}
            task = self._define(name, function, {**defaults, **options})
            self.note_task(name, task.queue_name)
            return task

        return typing.cast("_Decorator", define)

    def _define(self, name: str, function: Callable[..., Any], options: TaskOptions) -> Task[Any, Any, Any]:
        task: Task[Any, Any, Any] = Task(self, name, function, options)

        self.has_exactly_once |= task.exactly_once

        def add(handler: RegisteredHandler) -> None:
            self.add_handler(handler, task.queue_name)
            capability = handler.capability
            if task.exactly_once:
                self.replay_handlers[capability] = lambda _: handler
            # Also without the option, which a deploy may have removed since the task was handed back.
            resubmit = partial(exactly_once.resubmit, handler if task.exactly_once else None, task._defaults)  # noqa: SLF001
            versions = f"{capability.handler_version} {capability.payload_version}"
            self.add_resubmission(name, versions, UserFunction(resubmit))

        add(task.handler)
        # Encrypted calls have a handler version that names their encryption key, so each key needs its own
        # registration.
        self.for_each_key(lambda key_id: add(task.for_key(key_id)))
        self.tasks.append(task)
        return task

    def for_each_key(self, add_handler: Callable[[str], None]) -> None:
        """Have `discover` call a function once with the id of each encryption key. Not for applications."""
        self._per_key_handlers.register(add_handler)

    def add_handler(self, handler: RegisteredHandler, queue_name: str | None) -> None:
        """Let workers of a queue, or of all, run a handler. Not for applications. Raises InvalidConfiguration."""
        name = handler.capability.handler
        if len(self._registry.handlers) == CAPABILITIES_MAX:
            problem = f"task {name}: one worker can have at most {CAPABILITIES_MAX} kinds of task"
            # Besides a handler for each task, Celery needs internal ones for each queue, such as for large messages.
            queues_hint = "; each of Celery's queues takes four of them, or six with receiver.celery:Backend"
            keys_hint = "; each encryption key takes all of them once more" if configured_keys() else ""
            raise InvalidConfiguration(problem + ("" if self.celery is None else queues_hint) + keys_hint)
        self._registry.add(handler)
        self._queue_by_capability[handler.capability] = queue_name
        self._declare_type(name)  # so that its results are stored even if it has no result function
        if handler.capability.payload_version == CELERY_PAYLOAD_VERSION:
            self._celery_names.add(name)

    def note_task(self, name: str, queue_name: str) -> None:
        """Record a task that the application has defined, for `served_tasks`. Not for applications."""
        self._defined_tasks.add((name, queue_name))

    def served_tasks(self) -> set[str]:
        """Return the names of the application's tasks in this process's `queues`. Not for applications.

        This lists tasks, whereas `taken` lists handlers. The two differ because a framework such as Celery adds
        handlers for its own use, and can run many of the application's tasks with one handler.
        """
        return {name for name, queue in self._defined_tasks.copy() if self._queues is None or queue in self._queues}

    def add_resolution(self, name: str, function: UserFunction) -> None:
        """Register the function for a success that an operator has declared. Not for applications."""
        self._resolution_functions[name] = function

    def add_resubmission(self, name: str, versions: str, function: UserFunction) -> None:
        """Register the result function for a task's hand-backs. Not for applications."""
        self._resubmissions[name, versions] = function

    def _function_for(self, event: Event) -> UserFunction | None:
        """Return the function to call for a result event, or None if the event is only stored.

        Raises NoRoute for the hand-back of a task that this process lacks, unless the application has called `ignore`
        for that task. The task has not run yet, so the event must wait for a process that can submit it again.
        """
        if has_outcome(event):
            return self._function_for_outcome(event)
        if (versions := hand_backs.handed_back_versions(event)) is None:
            is_resolved = event.state == "SUCCEEDED" and event.attempt_id is None  # by an operator, not by a worker
            resolution = self._resolution_functions.get(event.handler or "") if is_resolved else None
            return resolution or self.own_function_for(event)
        if (resubmission := self._resubmissions.get((event.handler, versions))) is None and not self._ignores(event):
            raise NoRoute
        return resubmission

    def own_function_for(self, event: Event) -> UserFunction | None:
        """Return the function that was registered for an event's type and state. Not for applications."""
        return super()._function_for(event)

    def has_function_for_success(self, name: str) -> bool:
        """Whether a function was registered for the successes of a type of task. Not for applications."""
        return self._routes.get(name, self._routes.get(OTHER_TYPES, {})).get("SUCCEEDED") is not None

    def needs_row_at_once(self, name: str) -> bool:
        """Whether Orbit's id for a task of this name must be written to its row without delay. Not for applications.

        `task.result` needs this id in the outbox row to find the result, but the relay may delay the write for a batch.

        It must not if the task has a result function: the application may see that function's writes,
        conclude that the task is over, and call `task.result` at once.
        """
        if name in self._celery_names:
            return False
        functions = self._routes.get(name, self._routes.get(OTHER_TYPES, {})).values()
        return any(function is not None for function in functions)

    def _function_for_outcome(self, event: Event) -> UserFunction | None:
        """Return the function for a result that carries an outcome, or None if the Celery task is not over yet.

        Raises NoRoute for an outcome that only a later release understands, so that it waits for such a process.
        """
        try:
            is_continued = parse_result(event).continued
        except msgspec.ValidationError:
            raise NoRoute from None
        return None if is_continued else self.own_function_for(event)

    def _prepare_event(self, event: Event) -> Event:
        """Return the event as the application's function sees it, with the task's own value as its result."""
        if has_outcome(event) and parse_result(event).encrypted is not None:
            note_decrypted()  # the function gets a secret, so the tasks that it sends must be encrypted too
        return strip_outcome(event)

    def _follow_up_writer(self) -> FollowUpWriter:
        """Return the hook that writes the outcomes of a batch of results, and releases the tasks that wait for them.

        An application cannot wait for a Celery task with `after`, because it has no key for it. So for Celery's
        results, the hook need not query which tasks wait for them. A hand-back releases no task, because its own has
        yet to run.
        """
        from receiver.flows.commit_hook import FlowCommitHook  # a process that only defines tasks need not load this

        return FlowCommitHook(
            lambda event: event.handler not in self._celery_names and not awaits_body(event.task_id, event.result)
        )

    def _schedule_follow_ups(self, transaction: mysql.Transaction, event: Event) -> None:
        """Have one event's outcome written before the COMMIT.

        This is for an application whose own result handler wraps the App, and calls `await app(tx, event)`. The
        receiver then only sees the wrapper, and does not use `_follow_up_writer`. Unlike that hook, this method does
        not look for tasks that wait with `after`. Such a receiver never starts them, because the wrapper can also have
        a result stored without calling the App. So a stored result would not prove that its function has committed.
        """
        from receiver.flows.commit_hook import add_outcome

        if has_outcome(event):
            add_outcome(transaction, event, parse_result(event).end)

    def _task_defaults(self) -> TaskDefaults:
        return self._defaults

    async def run(self, client: OrbitClient) -> RunnerCounts:
        """Run the tasks, as any WorkerRunner does, but any number of times. Their results need a receiver."""
        if not self.taken():
            raise InvalidConfiguration("the app has no tasks; define them with @app.task, with Django in a tasks.py")
        if self.has_exactly_once and self.celery is None:  # a worker of Celery's tasks needs a database anyway
            exactly_once.check_database()
        renew_worker(self)  # a plain WorkerRunner could only run once
        return await super().run(client)

    def write_task(self, name: str, payload: object, key: str, options: Options) -> None:
        """Write a task in the open transaction. Only Django's App knows which that is; this one raises TypeError."""
        raise TypeError(
            f"{name}: submit() is for Django, with `from receiver.django import app`;"
            " otherwise call session.execute(task.statement(payload, key=key)) in your transaction"
        )

    def _cancel_task(self, name: str, key: str, queue_id: str | None) -> None:
        raise TypeError(f"{name}: give cancel() your session; only `from receiver.django import app` needs none")

    async def _acancel_task(self, name: str, key: str, queue_id: str | None) -> None:
        self._cancel_task(name, key, queue_id)

    def _read_task(self, name: str, key: str) -> Sequence[Sequence[Any]]:
        raise TypeError(f"{name}: give result() your session; only `from receiver.django import app` needs none")

    async def _aread_task(self, name: str, key: str) -> Sequence[Sequence[Any]]:
        return self._read_task(name, key)

    def _receiver_name(self) -> str:
        return os.environ.get("RECEIVER_NAME") or DEFAULT_NAME
