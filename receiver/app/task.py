"""`Task`: the object that `@app.task` returns for a function.

Several definitions can have the same name, with different values of the option `version`.
"""

from __future__ import annotations

import dataclasses
import inspect
from functools import cache, cached_property, update_wrapper
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, Unpack, cast, overload

from msgspec import UNSET

from orbit.protocol.celery_names import DJANGO_TASK_HANDLER
from orbit.protocol.marker import awaits_body
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.current import reraising_interruption
from orbit.sdk.usercode.standins import plain
from receiver.app import encrypted, exactly_once
from receiver.app.options import build_schedule, merge_options, submission_defaults, switches_schedule_off
from receiver.app.queues import parse_queue_name
from receiver.app.retries import parse_retry_on, with_retry_on
from receiver.app.signatures import (
    check_payload,
    label_explicit_none,
    make_handler,
    result_decoder,
    result_readers,
    with_decoded_result,
    with_result_check,
)
from receiver.core.context.encryption_scope import has_decrypted
from receiver.core.handler.router import STATES
from receiver.encryption.keys import should_encrypt
from receiver.flows.outcome import strip_outcome
from receiver.outbox.keys import generate_key
from receiver.outbox.progress import build_task_result
from receiver.outbox.records import revocations
from receiver.outbox.records.progress import progress_parameters
from receiver.outbox.request import build_revocation, build_row, with_payload_comparison

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from sqlalchemy import Connection
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession
    from sqlalchemy.orm import Session

    from orbit.protocol.events.event import Event
    from orbit.protocol.json.decoding import Decoder
    from orbit.sdk.runner.handlers import RegisteredHandler
    from receiver.app.options import TaskOptions
    from receiver.core.handler.transaction import SyncTransaction, Transaction
    from receiver.outbox.progress import TaskResult
    from receiver.outbox.records.sqlalchemy_insert import TaskInsert
    from receiver.outbox.request import Options

T = TypeVar("T")
R = TypeVar("R")
V = TypeVar("V")
F = TypeVar("F")


class TaskOwner(Protocol):
    """What a task needs from the `App` that has defined it. `App` implements and documents these members."""

    tasks: list[Task[Any, Any, Any]]

    def on(self, name: str, /, *, state: Iterable[str]) -> Callable[[Callable[..., Any]], object]:
        """Return a decorator that registers a result function for these states."""

    def write_task(self, name: str, payload: object, key: str, options: Options) -> None:
        """Write a task into the outbox, in Django's open transaction."""

    def _cancel_task(self, name: str, key: str, queue_id: str | None) -> None: ...

    async def _acancel_task(self, name: str, key: str, queue_id: str | None) -> None: ...

    def _read_task(self, name: str, key: str) -> Sequence[Sequence[Any]]: ...

    async def _aread_task(self, name: str, key: str) -> Sequence[Sequence[Any]]: ...

    def _receiver_name(self) -> str: ...


class Task(Generic[T, R, F]):
    """A task's definition, with a payload of type T and a result of type R. Calling it calls the function itself."""

    if TYPE_CHECKING:
        __call__: F
    else:

        def __call__(self, *arguments, **keywords):  # noqa: ANN002, ANN003, ANN204 - as the function's
            return self.__wrapped__(*arguments, **keywords)

    def __init__(self, app: TaskOwner, name: str, function: Callable[..., Any], options: TaskOptions) -> None:
        update_wrapper(self, function, updated=())  # type: ignore[arg-type]
        self.name = name
        self._app, self._function = app, function
        self._on_success: Callable[..., Any] | None = None
        try:
            self.queue_name = parse_queue_name(options.get("queue_name"))
            """The name by which a process chooses this task; see `App.queues`."""
            retry_on = parse_retry_on(options.get("retry_on"))
        except InvalidConfiguration as error:
            raise InvalidConfiguration(f"task {name}: {error}") from None
        self.exactly_once = options.get("exactly_once", False)
        """Whether the function runs inside `once`, and gets the transaction as `tx`."""
        if self.exactly_once not in (True, False):
            raise InvalidConfiguration(f"task {name}: exactly_once must be True or False")
        called = exactly_once.in_once(function) if self.exactly_once else function
        base_handler = make_handler(called, name, options.get("version", "v1"), options.get("payload_version", "v1"))
        self._base_handler = dataclasses.replace(base_handler, is_idempotent=options.get("idempotent") is True)
        """The function with its types, before it is wrapped for retries or encryption."""
        self._retry_on = retry_on
        self.handler = self._build_handler(self._base_handler)
        """The function in the form that a worker calls."""
        self._defaults = submission_defaults(name, options)
        self._encrypted = options.get("encrypted")
        if self._encrypted is not None:
            should_encrypt(name, self._encrypted)  # only to raise for an invalid value
        self._schedule = build_schedule(name, self._base_handler, options)
        if self._schedule and options.get("payload", UNSET) is None:
            self._schedule |= label_explicit_none(self._base_handler, cast("Options", self._schedule))
        self.ends_schedule = switches_schedule_off(options)
        """Whether `cron` or `every_s` is given only as None. `receiver work` then deletes the schedule of this name."""

    @property
    def schedule(self) -> dict[str, Any] | None:
        """The keyword arguments of `OrbitClient.schedule`, or None without a schedule. Raises InvalidConfiguration."""
        is_encrypted = self._schedule is not None and should_encrypt(self.name, self._encrypted)
        return encrypted.encrypt_schedule(self._schedule) if self._schedule and is_encrypted else self._schedule

    @schedule.setter
    def schedule(self, arguments: dict[str, Any] | None) -> None:
        self._schedule = arguments

    def for_key(self, key_id: str) -> RegisteredHandler:
        """Return `handler` for the tasks whose payloads this encryption key has encrypted.

        Not for applications. Such tasks have a handler version that names the key, so only a worker with that key gets
        them.
        """
        return encrypted.with_decryption(self._build_handler(encrypted.handler_for_key(self._base_handler, key_id)))

    def _build_handler(self, base_handler: RegisteredHandler) -> RegisteredHandler:
        # The result's types are looked up later, because `on_success` is only registered after the task.
        handler = with_result_check(base_handler, cache(self._result_readers))
        return with_retry_on(handler, self._retry_on)

    def submit(self, payload: T = UNSET, *, key: str | None = None, **options: Unpack[Options]) -> str:  # type: ignore[assignment]
        """With Django, write the task into the outbox, inside `atomic` or a function for a result. Return its key.

        The key and the options are those of `statement`. Raises what `receiver.django.outbox.submit` raises.
        """
        with reraising_interruption():
            payload, key, options = self._prepare_submission(payload, key, options)
            self._app.write_task(self.name, payload, key, options)
        return str(plain(key))

    def statement(self, payload: T = UNSET, *, key: str | None = None, **options: Unpack[Options]) -> TaskInsert:  # type: ignore[assignment]
        """Return the task's INSERT. Execute it with SQLAlchemy, or with the transaction of a function for a result.

        The same key and payload are the same task. Without a key, it gets a new one, or in a function for a result one
        that follows from the event. The statement has it as `key`. The options replace those of the definition.
        With `after`, a list of keys, the task waits until those tasks have succeeded, or with `after_any_end` ended.

        Raises InvalidRequest, also if the worker would refuse the payload.
        """
        with reraising_interruption():
            payload, key, options = self._prepare_submission(payload, key, options)
        # If the key exists already, only the name and the payload are compared, because a deploy may change options.
        row = with_payload_comparison(build_row(self.name, payload, key, options), key)
        from receiver.outbox.statement import build_insert  # a process that submits with Django needs no SQLAlchemy

        return build_insert(row)

    def result(self, key: str, session: Session | Connection | SyncTransaction | None = None) -> TaskResult[R] | None:
        """Read the state and the result of the task with this key from your own tables. Return None if it has no row.

        Only Django needs no session. Raises ValueError if the stored result does not fit the function's return type.
        """
        rows = self._read_progress(key := str(plain(key)), session)
        if inspect.iscoroutine(rows):
            rows.close()
            raise TypeError(f"{self.name}: with an async session, call `await task.aresult(key, session)`")
        return build_task_result(key, rows, self._decode)

    async def aresult(
        self, key: str, session: AsyncSession | AsyncConnection | Transaction | None = None
    ) -> TaskResult[R] | None:
        """`result` for async code. As safe to cancel as a query of the session."""
        key = str(plain(key))
        if session is None:
            rows = await self._app._aread_task(self.name, key)  # noqa: SLF001 - hidden from users only
        elif inspect.isawaitable(rows := self._read_progress(key, session)):
            rows = await rows
        return build_task_result(key, rows, self._decode)

    def cancel(self, key: str, session: Session | Connection | SyncTransaction | None = None) -> None:
        """Keep the task with this key from starting, if your transaction commits. A running attempt goes on.

        Only Django needs no session. Raises InvalidRequest.
        """
        if inspect.iscoroutine(pending := self._revoke(key, session)):
            pending.close()
            raise TypeError(f"{self.name}: with an async session, call `await task.acancel(key, session)`")

    async def acancel(self, key: str, session: AsyncSession | AsyncConnection | Transaction | None = None) -> None:
        """`cancel` for async code. As safe to cancel as a statement of the session."""
        if session is None:
            await self._app._acancel_task(self.name, plain(key), self._defaults.get("queue_id"))  # noqa: SLF001 - hidden from users only
        elif inspect.isawaitable(pending := self._revoke(key, session)):
            await pending

    @overload
    def on_success(self, function: Callable[[Any, Event, R], V], /) -> Callable[[Any, Event, R], V]: ...
    @overload
    def on_success(self, function: Callable[[Any, Event], V], /) -> Callable[[Any, Event], V]: ...
    def on_success(self, function: Callable[..., Any], /) -> Callable[..., Any]:
        """Call `function(tx, event, result)` in the transaction that stores a success. It may leave out `result`.

        The result is decoded into the type of that parameter, or else into the type that the task returns.
        """
        self._register_result_function({"SUCCEEDED"}, with_decoded_result(function, self._function))
        self._on_success = function
        return function

    def on_failure(self, function: Callable[[Any, Event], V], /) -> Callable[[Any, Event], V]:
        """Call `function(tx, event)` in the transaction that stores FAILED, CANCELLED or NEEDS_REVIEW."""
        self._register_result_function(set(STATES) - {"SUCCEEDED"}, function)
        return function

    def _prepare_submission(self, payload: Any, key: str | None, overrides: Options) -> tuple[Any, str, Options]:
        # The options are checked first, because a common mistake is to pass a payload's fields as options.
        options = merge_options(self._defaults, overrides)
        if payload is None:
            options = label_explicit_none(self._base_handler, options)
        elif payload is UNSET:
            payload = None
        payload = check_payload(self.name, self._base_handler, payload)
        is_encrypted = should_encrypt(self.name, self._encrypted) or self._inherits_encryption(payload, key)
        key = generate_key(self.name) if key is None else key
        if is_encrypted:
            payload, options = encrypted.encrypt_submission(self.name, payload, str(plain(key)), options)
        return payload, key, options

    def _inherits_encryption(self, payload: object, key: str | None) -> bool:
        """Whether to encrypt a task without the option `encrypted`, because its sender has got decrypted data.

        That sender is a running task or result function, which could otherwise pass a secret on in plain text.

        Raises InvalidConfiguration for a payload with an idempotency key of the application. Other code could submit
        the same key unencrypted, and the outbox would refuse the second of the two as a different task. The backend
        for `django.tasks` (DJANGO_TASK_HANDLER) also passes a key, but one that we have made.
        """
        if self._encrypted is not None or not has_decrypted():
            return False
        if key is None or self.name == DJANGO_TASK_HANDLER:
            return True
        if payload is None:
            return False
        raise encrypted.refuse_keyed_task(self.name)

    def _result_readers(self) -> list[Decoder]:
        """Return a decoder for each type as which this task's result is read.

        All versions of a name share one `on_success` function, so that may be registered on another `Task`.
        """
        success_functions = [task._on_success for task in self._app.tasks if task.name == self.name]  # noqa: SLF001 - this class
        return result_readers(self._function, next(filter(None, success_functions), None))

    def _revoke(self, key: str, session: Any) -> Any:
        """Write a revocation. With an async session, return an awaitable that does."""
        key, queue_id = plain(key), self._defaults.get("queue_id")
        if session is None:
            return self._app._cancel_task(self.name, key, queue_id)  # noqa: SLF001 - hidden from users only
        # A process that writes with Django needs no SQLAlchemy.
        from receiver.outbox.statement import build_companion_statement

        return session.execute(build_companion_statement((revocations.INSERT, build_revocation(key, queue_id))))

    def _read_progress(self, key: str, session: Any) -> Any:
        if session is None:
            return self._app._read_task(self.name, key)  # noqa: SLF001 - hidden from users only
        if not (execute := getattr(session, "fetch", None) or getattr(session, "execute", None)):
            raise TypeError(f"{self.name}: session must be a session, a connection or the `tx` of a result function")
        parameters = progress_parameters(self._app._receiver_name(), self.name, key)  # noqa: SLF001 - hidden from users only
        from receiver.outbox.statement import PROGRESS  # a process that reads with Django needs no SQLAlchemy

        return execute(PROGRESS, parameters)

    def _decode(self, event: Event) -> R:
        if awaits_body(event.task_id, event.result):  # the release that has stored it has kept no value
            return cast("R", None)
        with reraising_interruption():
            return self._decoder(strip_outcome(event).result)

    @cached_property
    def _decoder(self) -> Callable[[str | None], R]:
        return result_decoder(self._function)

    def _register_result_function(self, states: set[str], function: Callable[..., Any]) -> None:
        try:
            self._app.on(self.name, state=states)(function)
        except ValueError as error:
            if sum(task.name == self.name for task in self._app.tasks) == 1:
                raise
            raise ValueError(
                f"{error}. A result does not tell its task's version, so all versions of a name share their result"
                " functions: keep one, and annotate its result with a type that fits both. Or give the new version"
                " another name"
            ) from None

    def __repr__(self) -> str:
        return f"<Task {self.name}>"
