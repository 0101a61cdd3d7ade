"""`App`: one definition gives a task its name, its options, its worker, and the functions for its result.

app = App()

@app.task("shop.charge", idempotent=True, max_attempts=5)
def charge(order: Charge) -> Receipt: ...

@charge.on_success
def paid(tx, event, receipt: Receipt): ...

session.execute(charge.statement(Charge(1999), key="order-17"))
"""

from __future__ import annotations

import inspect
import typing
from functools import update_wrapper, wraps
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, Protocol, TypeVar, Unpack, overload

import msgspec

from orbit.protocol.http.tasks import Name
from orbit.protocol.worker.frames import CAPABILITIES_MAX
from orbit.runtime.extras import load
from orbit.runtime.settings import SettingsError
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.runner.handlers import register
from orbit.sdk.runner.service import WorkerRunner, renew_worker
from orbit.sdk.usercode.functions import called
from orbit.sdk.usercode.results import Unfit, payload_of
from receiver.handler.router import STATES, Router
from receiver.outbox.request import Options, row_of

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping
    from datetime import timedelta
    from zoneinfo import ZoneInfo

    from sqlalchemy import Insert

    from orbit.protocol.events.event import Event
    from orbit.protocol.worker.frames import Capability
    from orbit.sdk import CatchUp, OrbitClient, Overlap, RunnerCounts
    from orbit.sdk.runner.handlers import RegisteredHandler

T = TypeVar("T")
R = TypeVar("R")
P = ParamSpec("P")
V = TypeVar("V")
F = TypeVar("F")

_TIMES: Final = ("cron", "every_s")
_OF_SCHEDULE: Final = (*_TIMES, "zone", "catch_up", "catch_up_limit", "overlap", "payload")


class TaskOptions(Options, total=False):
    """The options of `submit` and of `OrbitClient.schedule`. `payload` is the payload of each scheduled task."""

    cron: str | None
    every_s: float | timedelta | None
    zone: str | ZoneInfo | None
    catch_up: CatchUp | str
    catch_up_limit: int
    overlap: Overlap | str
    payload: object


class Task(Generic[T, R, F]):
    """A task's definition, with a payload of type T and a result of type R. Calling it calls the function itself."""

    if TYPE_CHECKING:
        __call__: F
    else:

        def __call__(self, *arguments, **keywords):  # noqa: ANN002, ANN003, ANN204 - as the function's
            return self.__wrapped__(*arguments, **keywords)

    def __init__(self, app: App, name: str, function: Callable[..., Any], options: TaskOptions) -> None:
        update_wrapper(self, function, updated=())  # type: ignore[arg-type]
        self.name = name
        self._app, self._function = app, function
        self._options: dict[str, Any] = {key: one for key, one in options.items() if key not in _OF_SCHEDULE}
        versions = self._options.get("version", "v1"), self._options.get("payload_version", "v1")
        self.handler = register(_taking_payload(function), name, *versions)
        """The function in the form that a worker calls."""
        row_of(name, None, "key", typing.cast("Options", self._options))  # a wrong option fails at the import
        self.schedule = self._schedule(options)
        """The keyword arguments of `OrbitClient.schedule`, or None if the task has no schedule."""

    def submit(self, payload: T = None, *, key: str, **options: Unpack[Options]) -> None:  # type: ignore[assignment]
        """With Django, write the task into the outbox, inside `atomic` or a function for a result.

        The options replace those of the definition. Raises what `receiver.django.outbox.submit` raises.
        """
        self._check(payload)
        self._app.write_task(self.name, payload, key, self._with(options))

    def statement(self, payload: T = None, *, key: str, **options: Unpack[Options]) -> Insert:  # type: ignore[assignment]
        """Return the task's INSERT. Execute it with SQLAlchemy, or with the transaction of a function for a result.

        The options replace those of the definition. Raises InvalidRequest, also if the worker would refuse the payload.
        """
        self._check(payload)
        insert: Insert = load("receiver.outbox.statement:statement_of")(
            row_of(self.name, payload, key, self._with(options))
        )
        return insert

    @overload
    def on_success(self, function: Callable[[Any, Event, R], V], /) -> Callable[[Any, Event, R], V]: ...
    @overload
    def on_success(self, function: Callable[[Any, Event], V], /) -> Callable[[Any, Event], V]: ...
    def on_success(self, function: Callable[..., Any], /) -> Callable[..., Any]:
        """Call `function(tx, event, result)` in the transaction that stores a success. It may leave out `result`.

        The result is decoded into the type of that parameter, or else into the type that the task returns.
        """
        parameters = [one for one in inspect.signature(function).parameters.values() if one.kind < one.VAR_POSITIONAL]
        routed = function
        if len(parameters) == 3:
            kind = _hint(function, parameters[2].name, _hint(self._function, "return", Any))

            @wraps(function)
            def routed(transaction: object, event: Event) -> object:
                return function(transaction, event, event.result_as(kind))

        self._app.on(self.name, state="SUCCEEDED")(routed)
        return function

    def on_failure(self, function: Callable[[Any, Event], V], /) -> Callable[[Any, Event], V]:
        """Call `function(tx, event)` in the transaction that stores FAILED, CANCELLED or NEEDS_REVIEW."""
        return self._app.on(self.name, state=set(STATES) - {"SUCCEEDED"})(function)

    def __repr__(self) -> str:
        return f"<Task {self.name}>"

    def _with(self, options: Options) -> Options:
        return typing.cast("Options", {**self._options, **options})

    def _check(self, payload: object) -> None:
        try:
            self.handler.payload.decode(payload_of(payload))
        except msgspec.ValidationError as error:
            raise InvalidRequest(f"payload of {self.name}: {error}") from None
        except Unfit:
            pass  # the outbox names the part that has no JSON

    def _schedule(self, options: TaskOptions) -> dict[str, Any] | None:
        times = [options.get(name) for name in _TIMES if name in options]
        if not options.keys() & set(_OF_SCHEDULE) or (times and all(one is None for one in times)):
            return None  # `cron=settings.NIGHTLY` can switch it off
        if sum(one is not None for one in times) != 1:
            raise InvalidConfiguration(f"task {self.name}: a schedule needs either cron or every_s")
        if refused := options.keys() & {"queue_id", "not_before"}:
            raise InvalidConfiguration(f"task {self.name}: a schedule cannot have {min(refused)}")
        try:
            msgspec.convert(self.name, Name)
            self._check(options.get("payload"))
        except msgspec.ValidationError:
            raise InvalidConfiguration(f"task {self.name}: the name of a schedule has at most 64 characters") from None
        except InvalidRequest as error:
            raise InvalidConfiguration(f"{error}; give the schedule's tasks one with payload=") from None
        return {"name": self.name, "handler": self.name, "payload": None, **options}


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

    def __init__(self, *, concurrency: int = 4) -> None:
        """A worker runs at most `concurrency` tasks at a time."""
        Router.__init__(self)
        WorkerRunner.__init__(self, concurrency=concurrency)
        self.tasks: list[Task[Any, Any, Any]] = []

    @property
    def concurrency(self) -> int:
        """How many tasks a worker runs at a time. A change only counts before the worker starts."""
        return self._registry.concurrency

    @concurrency.setter
    def concurrency(self, most: int) -> None:
        self._registry.set_concurrency(most)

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
        Raises InvalidConfiguration, InvalidRequest and TypeError, which say what to change.
        """
        if not isinstance(typing.cast("object", name), str):
            raise TypeError('give the task a name that will never change, as in @app.task("shop.charge")')

        def define(function: Callable[..., Any]) -> Task[Any, Any, Any]:
            task: Task[Any, Any, Any] = Task(self, name, function, options)
            if len(self._registry.handlers) == CAPABILITIES_MAX:
                raise InvalidConfiguration(f"task {name}: one worker can have at most {CAPABILITIES_MAX} kinds of task")
            self._registry.add(task.handler)
            self._expect(name)
            self.tasks.append(task)
            return task

        return typing.cast("_Decorator", define)

    async def run(self, client: OrbitClient) -> RunnerCounts:
        """Run the tasks, as any WorkerRunner does, but any number of times. Their results need a receiver."""
        if not self.handlers:
            raise InvalidConfiguration("the app has no tasks; define them with @app.task, with Django in a tasks.py")
        renew_worker(self)
        return await super().run(client)

    def write_task(self, name: str, payload: object, key: str, options: Options) -> None:
        """Write a task in the open transaction. Only Django's App can find it, so this method raises TypeError."""
        raise TypeError(
            f"{name}: submit() is for Django, with `from receiver.django import app`;"
            " otherwise call session.execute(task.statement(payload, key=key)) in your transaction"
        )


def _taking_payload(function: Any) -> Callable[..., Any]:
    """Wrap a function without parameters so that it accepts the payload, which a worker always passes."""
    if not callable(function) or inspect.signature(function).parameters:
        return typing.cast("Callable[..., Any]", function)

    def call(_payload: dict[str, Any] | None) -> object:
        return function()

    async def call_async(_payload: dict[str, Any] | None) -> object:
        return await function()

    return call_async if inspect.iscoroutinefunction(called(function)) else call


def _hint(function: Callable[..., Any], name: str, default: object) -> object:
    """Resolve only the annotation `name`, because the others may use names that are imported for type checkers only."""
    inner = inspect.unwrap(called(function))
    if name not in (annotations := inspect.get_annotations(inner)):
        return default
    holder = type("Holder", (), {"__annotations__": {name: annotations[name]}})
    try:
        return typing.get_type_hints(holder, getattr(inner, "__globals__", {}), {})[name]
    except NameError as error:
        raise InvalidConfiguration(
            f"{inner.__qualname__}: the annotation {error.name} cannot be found; define it above, at the top level"
        ) from None
