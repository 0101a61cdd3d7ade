"""What a task's functions take and return: how payloads and results reach them, and which payloads they accept."""

from __future__ import annotations

import inspect
import typing
from functools import wraps
from typing import TYPE_CHECKING, Any

import msgspec

from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.runner.handlers import register
from orbit.sdk.usercode.functions import called
from orbit.sdk.usercode.results import Unfit, payload_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import RegisteredHandler


def handler_of(function: Callable[..., Any], name: str, version: str, payload_version: str) -> RegisteredHandler:
    """Return a task's function in the form that a worker calls. Raises InvalidConfiguration."""
    return register(_taking_payload(function), name, version, payload_version)


def check_payload(name: str, handler: RegisteredHandler, payload: object) -> None:
    """Raise InvalidRequest if the worker would refuse the payload."""
    try:
        handler.payload.decode(payload_of(payload))
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"payload of {name}: {error}") from None
    except Unfit:
        pass  # the outbox names the part that has no JSON


def with_result(function: Callable[..., Any], task_function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function for a success as a Router calls it, which is without the result."""
    parameters = [one for one in inspect.signature(function).parameters.values() if one.kind < one.VAR_POSITIONAL]
    if len(parameters) != 3:
        return function
    kind = _hint(function, parameters[2].name, _hint(task_function, "return", Any))

    @wraps(function)
    def routed(transaction: object, event: Event) -> object:
        return function(transaction, event, event.result_as(kind))

    return routed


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
