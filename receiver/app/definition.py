"""`App`: one definition gives a task its name, its options, its worker, and the functions for its result.

app = App()

@app.task("shop.charge", idempotent=True, max_attempts=5)
def charge(order: Charge) -> Receipt: ...

@charge.on_success
def paid(tx, event, receipt: Receipt): ...

session.execute(charge.statement(Charge(1999), key="order-17"))
"""

from __future__ import annotations

import typing
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, Unpack, overload

from orbit.protocol.worker.frames import CAPABILITIES_MAX
from orbit.runtime.settings import SettingsError
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.service import WorkerRunner, renew_worker
from receiver.app.options import TaskOptions
from receiver.app.task import Task
from receiver.handler.router import Router

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping

    from orbit.protocol.worker.frames import Capability
    from orbit.sdk import OrbitClient, RunnerCounts
    from orbit.sdk.runner.handlers import RegisteredHandler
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
