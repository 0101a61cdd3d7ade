"""The task functions of a worker: how they are registered and called, and how they report their outcome.

A task function returns its result. It raises WorkerFailure if the work has certainly failed, or WorkerCancelled if it
has stopped after a request to cancel. After any other end, the effect is unknown and reported as UNKNOWN.
"""

from __future__ import annotations

import inspect
import math
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum
from typing import Any, Final, TypeAlias

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json import strict
from orbit.protocol.json.decoding import Decoder, path_of, unreadable
from orbit.protocol.json.hints import alternatives
from orbit.protocol.json.strict import Value
from orbit.protocol.session.frame import parse_code
from orbit.protocol.worker.frames import Capability
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.usercode.definitions import awaited, hints_of, unwritable, warn
from orbit.sdk.usercode.functions import called, yields

SHAPE: Final = "a handler takes (payload) or (payload, context)"
TYPES: Final = (
    "take plain JSON (no annotation, or Any), a dataclass, a TypedDict, a msgspec.Struct, a Pydantic model or"
    " msgspec.Raw"
)
EXPLICIT_NONE: Final = "payload_is_none"
"""The label of a task whose null was given as None. An app stores a missing payload as null too, and keys depend on
that text. Waiting tasks have this label, so it may never change."""


class StopReason(StrEnum):
    """Why a task function is told to stop."""

    CANCEL_REQUESTED = "CANCEL_REQUESTED"
    """Somebody asked to cancel the task. The task function can raise WorkerCancelled, or finish."""
    DEADLINE = "DEADLINE"
    """The attempt's time is over."""
    LEASE_LOST = "LEASE_LOST"
    """Orbit may have given the task to another worker."""
    SHUTDOWN = "SHUTDOWN"
    """The worker is stopping."""


class WorkerFailure(Exception):
    """Raise this in a task function if the work has certainly failed. It is the only way to report FAILED.

    `code` is a stable name of capital letters, digits and underscores. Set `retryable` only if another attempt is safe,
    for example because nothing was done yet; never for a timeout with an unknown effect. `details` is JSON that is
    stored as the attempt's result. The next attempt waits at least `retry_after_s`. Raises ValueError for an invalid
    code or time.
    """

    # For subclasses that do not call `super().__init__()`.
    retryable: bool = False
    details: Any = None
    retry_after_s: float | None = None

    def __init__(
        self,
        code: str,
        retryable: bool = False,
        details: Any = None,
        *,
        retry_after_s: float | timedelta | None = None,
    ) -> None:
        super().__init__(_code(code))
        if retry_after_s is not None:
            self.retry_after_s = wait_s(retry_after_s)
        self.code = code
        self.retryable = retryable
        self.details = details


class WorkerCancelled(Exception):
    """Raise this in a task function that has stopped after a request to cancel, with nothing half done.

    It only counts if `context.cancelled.requested` is true. A CancelledError from the function does not mean the same.
    Raises ValueError for an invalid code.
    """

    code: str = "CANCELLED"
    details: Any = None

    def __init__(self, code: str = "CANCELLED", details: Any = None) -> None:
        super().__init__(_code(code))
        self.code = code
        self.details = details


class Withdrawn(WorkerCancelled):
    """The task function ends its task without a success or a failure, as when it has sent another in its place.

    The runner itself asks to cancel the task, which needs `tasks:cancel`. If it cannot, the task is FAILED.
    """


class WorkerInterrupted(KeyboardInterrupt):
    """Raised in a task function in a child process that was told to stop and has not. The process is killed soon after.

    It is a KeyboardInterrupt so that `except Exception` lets it pass, and libraries clean up as they do after Ctrl-C.
    """


def _code(code: str) -> str:
    try:
        return parse_code(code, "code")
    except InvalidValue as error:
        raise ValueError(str(error)) from None


def wait_s(given: float | timedelta) -> float:
    """Return seconds, also for the digits of a Retry-After header, and 0 for the past. Raises ValueError."""
    with suppress(TypeError, ValueError, OverflowError):
        if math.isfinite(seconds := given.total_seconds() if isinstance(given, timedelta) else float(given)):
            return max(0.0, seconds)
    raise ValueError("retry_after_s: must be a number of seconds or a timedelta")


class Cancelled:
    """Tells a task function to stop. It can be used in any thread. An async function also gets a CancelledError."""

    __slots__ = ("_event", "reason", "requested")

    def __init__(self) -> None:
        self._event = threading.Event()
        self.reason: StopReason | None = None
        """The newest reason. For example, a deadline can follow a request to cancel."""
        self.requested = False
        """Whether somebody asked to cancel the task."""

    def is_set(self) -> bool:
        """Whether the task function must stop."""
        return self._event.is_set()

    def wait(self, timeout: float | None = None) -> bool:
        """Block the calling thread until the function must stop, at most `timeout` seconds. Return whether it must."""
        return self._event.wait(timeout)

    def set(self, reason: StopReason) -> None:
        """Tell the task function to stop. Only for the runner."""
        self.reason = reason
        self.requested = self.requested or reason is StopReason.CANCEL_REQUESTED
        self._event.set()


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskContext:
    """Information about the task and the attempt, for the task function.

    - `deadline`: the end of the attempt's time on `time.monotonic()`, less a safety margin. If Orbit cannot be
      reached, the lease can be lost earlier; `cancelled` tells the task function.
    - `attempt_number`: counts from 1.
    - `task_id`: the same for all attempts. Use it to recognise work that was already done.
    - `key`, `labels`: the producer's operation key and labels, also after a manual retry.
    - `effect_uncertain`: an earlier attempt may have had an effect that nobody has checked.
    - `concurrency_token`: grows each time the `concurrency_key` is given to an attempt. Pass it to the other system, so
      that it can refuse an older attempt.
    - `outbox_row`: names the row of a receiver's outbox that has made the task. Only the receiver reads it.
    """

    task_id: str
    attempt_id: str
    attempt_number: int
    max_attempts: int
    deadline: float
    effect_uncertain: bool = False
    concurrency_key: str | None = None
    concurrency_token: int | None = None
    retry_of: str | None = None
    key: str | None = None
    labels: dict[str, str] = field(default_factory=dict, hash=False)
    cancelled: Cancelled = field(default_factory=Cancelled, repr=False, compare=False)
    clock: Callable[[], float] = field(default=time.monotonic, repr=False, compare=False)
    outbox_row: str | None = field(default=None, repr=False)

    @property
    def remaining_s(self) -> float:
        """Return the seconds left until the deadline, or 0."""
        return max(0.0, self.deadline - self.clock())


AnyHandler: TypeAlias = Callable[[Any], object] | Callable[[Any, TaskContext], object]
"""A sync or async task function with any payload and result."""


class InvalidPayload(Exception):
    """The payload does not have the type that the task function declares. `at` is the path, without any content.

    `reason` can have content.
    """

    def __init__(self, at: str | None, reason: str = "") -> None:
        super().__init__(at)
        self.reason = reason
        self.at = at


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisteredHandler:
    """A task function, and how to call it.

    `is_async` says whether to call it in the event loop. Others are called in a thread, because a decorator around an
    async function may also run it to its end. `default` is what the function gets for a missing payload.
    `ignores_payload` says that `function` wraps one without parameters. `is_idempotent` says that its definition
    allows a repetition; Orbit does not tell a worker what was submitted.
    """

    capability: Capability
    function: Callable[..., Any]
    is_async: bool
    takes_context: bool
    payload: Decoder = field(repr=False, compare=False)
    default: object = field(default=inspect.Parameter.empty, repr=False, compare=False)
    ignores_payload: bool = False
    is_idempotent: bool = False

    def __str__(self) -> str:
        of = self.capability
        return f"{of.handler}@{of.handler_version}"

    def read(self, text: bytes, labels: Mapping[str, str] | None = None) -> Any:
        """Return what the function gets for a task's payload and labels. Raises msgspec.ValidationError."""
        if text == b"null" and self.default is not inspect.Parameter.empty and EXPLICIT_NONE not in (labels or ()):
            return self.default
        return self.payload.decode(text)

    def arguments(self, payload: Value, context: TaskContext) -> tuple[Any, ...]:
        """Return the arguments for the call with this payload. Raises InvalidPayload."""
        try:
            read = self.read(strict.canonical(payload), context.labels)
        except msgspec.ValidationError as error:
            failure = InvalidPayload(path_of(error), str(error))
        else:
            return (read, context) if self.takes_context else (read,)
        raise failure


def register(function: AnyHandler, handler: str, version: str, payload_version: str) -> RegisteredHandler:
    """Check a function when it is registered. Raises InvalidConfiguration, which says what to change."""
    names = {"handler": handler, "handler_version": version, "payload_version": payload_version}
    try:
        capability = Capability.parse(names, "handler")
    except InvalidValue as error:
        raise InvalidConfiguration(str(error)) from None
    if not callable(function):
        raise InvalidConfiguration(f"handler {handler}: {SHAPE}; a {type(function).__name__} cannot be called")
    if yields(function):
        raise InvalidConfiguration(f"handler {handler}: a handler returns one value; return it instead of yielding")
    parameters = _parameters(function, handler)
    hints = _hints(called(function), handler)
    takes_context = _takes_context(parameters, hints, handler)
    payload = _decoder(hints.get(parameters[0].name, Any), handler)
    # A client must give a payload. So its None only stands for a missing one if the type does not ask for None.
    takes_none = type(None) in alternatives(payload.kind)
    # Only a warning, because the function may never return such a value, or one of a subclass that has JSON.
    if reason := unwritable(awaited(hints.get("return", Any))):
        warn(f"handler {handler}: its result cannot be stored as JSON ({reason}), so the task would need a review")
    return RegisteredHandler(
        capability=capability,
        function=function,
        is_async=inspect.iscoroutinefunction(called(function)),
        takes_context=takes_context,
        payload=payload,
        default=inspect.Parameter.empty if takes_none else parameters[0].default,
    )


def _parameters(function: Callable[..., Any], handler: str) -> list[inspect.Parameter]:
    positional: list[inspect.Parameter] = []
    for parameter in inspect.signature(function).parameters.values():
        if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
            positional.append(parameter)
        elif parameter.kind is parameter.KEYWORD_ONLY and parameter.default is parameter.empty:
            raise InvalidConfiguration(f"handler {handler}: {SHAPE}; give {parameter.name} a default")
    required = [parameter for parameter in positional if parameter.default is parameter.empty]
    if not positional or len(required) > 2:
        raise InvalidConfiguration(f"handler {handler}: {SHAPE}, not {len(required)} arguments")
    return positional


def _hints(function: Callable[..., Any], handler: str) -> dict[str, Any]:
    try:
        return hints_of(function)
    except NameError as error:
        raise InvalidConfiguration(
            f"handler {handler}: the annotation {error.name} cannot be found; define it at the module's top level, "
            f"and not under TYPE_CHECKING"
        ) from None
    except TypeError:
        return {}


def _takes_context(parameters: list[inspect.Parameter], hints: dict[str, Any], handler: str) -> bool:
    if len(parameters) < 2:
        return False
    second = parameters[1]
    hint = hints.get(second.name)
    if hint is TaskContext:
        return True
    if second.default is not second.empty:
        return False
    if hint is not None and hint is not Any:
        raise InvalidConfiguration(
            f"handler {handler}: {SHAPE}; put {second.name} into the payload, or annotate it as TaskContext"
        )
    return True


def _decoder(hint: Any, handler: str) -> Decoder:
    if reason := unreadable(hint):
        raise InvalidConfiguration(
            f"handler {handler}: the payload's type cannot be read from JSON ({reason}); {TYPES}"
        )
    return Decoder(Any if hint is object else hint)
