"""`Task`: what `@app.task` makes of a function."""

from __future__ import annotations

from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack, overload

from orbit.runtime.extras import load
from receiver.app.options import defaults_of, ends_schedule, merged, schedule_of
from receiver.app.signatures import check_payload, handler_of, with_result
from receiver.handler.router import STATES
from receiver.outbox.request import row_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from sqlalchemy import Insert

    from orbit.protocol.events.event import Event
    from receiver.app.definition import App
    from receiver.app.options import TaskOptions
    from receiver.outbox.request import Options

T = TypeVar("T")
R = TypeVar("R")
V = TypeVar("V")
F = TypeVar("F")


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
        self.handler = handler_of(function, name, options.get("version", "v1"), options.get("payload_version", "v1"))
        """The function in the form that a worker calls."""
        self._defaults = defaults_of(name, options)
        self.schedule = schedule_of(name, self.handler, options)
        """The keyword arguments of `OrbitClient.schedule`, or None if the task has no schedule."""
        self.ends_schedule = ends_schedule(options)
        """Whether `receiver work` deletes a schedule of this name."""

    def submit(self, payload: T = None, *, key: str, **options: Unpack[Options]) -> None:  # type: ignore[assignment]
        """With Django, write the task into the outbox, inside `atomic` or a function for a result.

        The options replace those of the definition. Raises what `receiver.django.outbox.submit` raises.
        """
        check_payload(self.name, self.handler, payload)
        self._app.write_task(self.name, payload, key, merged(self._defaults, options))

    def statement(self, payload: T = None, *, key: str, **options: Unpack[Options]) -> Insert:  # type: ignore[assignment]
        """Return the task's INSERT. Execute it with SQLAlchemy, or with the transaction of a function for a result.

        The options replace those of the definition. Raises InvalidRequest, also if the worker would refuse the payload.
        """
        check_payload(self.name, self.handler, payload)
        insert: Insert = load("receiver.outbox.statement:statement_of")(
            row_of(self.name, payload, key, merged(self._defaults, options))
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
        self._app.on(self.name, state="SUCCEEDED")(with_result(function, self._function))
        return function

    def on_failure(self, function: Callable[[Any, Event], V], /) -> Callable[[Any, Event], V]:
        """Call `function(tx, event)` in the transaction that stores FAILED, CANCELLED or NEEDS_REVIEW."""
        return self._app.on(self.name, state=set(STATES) - {"SUCCEEDED"})(function)

    def __repr__(self) -> str:
        return f"<Task {self.name}>"
