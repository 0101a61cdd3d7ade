"""Decide what to report after a handler has ended. No clock, no I/O.

| what the handler did                      | in time                              | after its time |
| ----------------------------------------- | ------------------------------------ | -------------- |
| returned a value that is a result         | SUCCEEDED                            | UNKNOWN        |
| returned something else                   | UNKNOWN                              | UNKNOWN        |
| raised WorkerFailure                      | FAILED                               | UNKNOWN        |
| raised WorkerCancelled, and was asked     | CANCELLED                            | UNKNOWN        |
| raised WorkerCancelled unasked            | UNKNOWN                              | UNKNOWN        |
| raised Withdrawn, and the runner asked    | CANCELLED                            | UNKNOWN        |
| raised Withdrawn, and it could not ask    | FAILED                               | UNKNOWN        |
| raised GaveWay                            | FAILED, and can be retried           | UNKNOWN        |
| raised CancelledOnRequest                 | CANCELLED                            | UNKNOWN        |
| raised anything else, SystemExit included | UNKNOWN                              | UNKNOWN        |
| ended its child process, or was killed    | UNKNOWN                              | UNKNOWN        |
| did not end                               |                                      | UNKNOWN        |
| was never called                          | FAILED: nothing was done             | the same       |

An UNKNOWN report has an error code. Its result has the evidence: an explanation, the class and the line of the
exception, and what the handler reported too late. It never has the exception's text, which may contain the payload.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from types import MappingProxyType
from typing import Any, Final, TypeAlias

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json import strict
from orbit.protocol.limits import Limits
from orbit.protocol.result import RESULT_BYTES_MAX, result_text
from orbit.protocol.session.frame import parse_code
from orbit.protocol.worker.attempt import RETRY_AFTER_MS_MAX, Outcome
from orbit.runtime.exceptions import portable_line
from orbit.sdk.runner.current import CancelledOnRequest, GaveWay, Stopped
from orbit.sdk.runner.handlers import StopReason, Withdrawn, WorkerCancelled, WorkerFailure, WorkerInterrupted, wait_s
from orbit.sdk.usercode.exceptions import class_name, is_a, members
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of


class Code(StrEnum):
    """All error codes that the runner itself reports."""

    HANDLER_RAISED = "HANDLER_RAISED"
    HANDLER_EXITED = "HANDLER_EXITED"
    HANDLER_CRASHED = "HANDLER_CRASHED"
    HANDLER_CANCELLED = "HANDLER_CANCELLED"
    HANDLER_NOT_CALLED = "HANDLER_NOT_CALLED"
    CANCELLED_UNCONFIRMED = "CANCELLED_UNCONFIRMED"
    CANCELLED_UNASKED = "CANCELLED_UNASKED"
    CANCELLED_UNCALLED = "CANCELLED_UNCALLED"
    EXECUTION_DEADLINE = "EXECUTION_DEADLINE"
    LEASE_LOST = "LEASE_LOST"
    WORKER_STOPPED = "WORKER_STOPPED"
    INVALID_PAYLOAD = "INVALID_PAYLOAD"
    INVALID_RESULT = "INVALID_RESULT"
    RESULT_TOO_LARGE = "RESULT_TOO_LARGE"


REASONS: Final[Mapping[Code, str]] = MappingProxyType(
    {
        Code.HANDLER_RAISED: "the handler raised an exception",
        Code.HANDLER_EXITED: "the handler asked for the process's end",
        Code.HANDLER_CRASHED: "the handler's process ended",
        Code.HANDLER_CANCELLED: "the handler was cancelled, and nobody had asked for that",
        Code.HANDLER_NOT_CALLED: "the handler was not called: it had no time, thread or process, or the worker ended",
        Code.CANCELLED_UNCONFIRMED: "the handler was cancelled on request and did not say what it left",
        Code.CANCELLED_UNASKED: "the handler said that it was cancelled, and nobody had asked for that",
        Code.CANCELLED_UNCALLED: "the cancellation was asked for before the handler was called",
        Code.EXECUTION_DEADLINE: "the attempt's time was over before the handler ended",
        Code.LEASE_LOST: "the lease was lost before the handler ended",
        Code.WORKER_STOPPED: "the worker ended before the handler did",
        Code.INVALID_PAYLOAD: "the payload does not have the type that the handler takes, which was not called",
        Code.INVALID_RESULT: "what the handler returned is not JSON that a result may be",
        Code.RESULT_TOO_LARGE: f"what the handler returned is larger than {RESULT_BYTES_MAX} bytes",
    }
)

_STOPPED: Final[Mapping[StopReason, Code]] = MappingProxyType(
    {
        StopReason.CANCEL_REQUESTED: Code.CANCELLED_UNCONFIRMED,
        StopReason.DEADLINE: Code.EXECUTION_DEADLINE,
        StopReason.LEASE_LOST: Code.LEASE_LOST,
        StopReason.SHUTDOWN: Code.WORKER_STOPPED,
    }
)

TOO_LATE: Final = frozenset({StopReason.DEADLINE, StopReason.LEASE_LOST})
"""After these reasons to stop, the handler's outcome does not count any more."""


@dataclass(frozen=True, slots=True)
class Returned:
    """The handler returned. `result` is canonical JSON text, or None. `receipts` is that of `RunningAttempt`."""

    result: str | None = field(repr=False)
    receipts: str | None = None


@dataclass(frozen=True, slots=True)
class Failed:
    """The handler raised WorkerFailure."""

    code: str
    retryable: bool
    details: str | None = field(repr=False)
    retry_after_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Withdrew:
    """The handler raised WorkerCancelled. If it `asks`, the runner is to make the request to cancel."""

    code: str
    details: str | None = field(repr=False)
    asks: bool = False


@dataclass(frozen=True, slots=True)
class Crashed:
    """The effect of the handler is unknown.

    `exception` is a class name, or the name of the signal that ended a process, and `line` is where that happened.
    `part` is the class and the path of what cannot be a result.
    """

    code: Code
    exception: str | None = None
    part: str | None = None
    line: str | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class Uncalled:
    """The handler was not called, so the attempt has no effect; `at` is a path in the payload's type."""

    code: Code
    at: str | None = None


HandlerOutcome: TypeAlias = Returned | Failed | Withdrew | Crashed | Uncalled
"""What a handler that has ended says, or why it never began."""

NOT_CALLED: Final = Uncalled(Code.HANDLER_NOT_CALLED)

_SAYS: Final[Mapping[type, Outcome]] = MappingProxyType(
    {Returned: Outcome.SUCCEEDED, Failed: Outcome.FAILED, Withdrew: Outcome.CANCELLED, Crashed: Outcome.UNKNOWN}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The report about an attempt, for a task.finish."""

    outcome: Outcome
    error_code: str | None = None
    retryable: bool = False
    result: str | None = field(default=None, repr=False)
    retry_after_ms: int | None = None
    receipts: str | None = None


def error_of(outcome: HandlerOutcome) -> str | None:
    """Return the class or the code of the handler's error, or None if it returned a result."""
    match outcome:
        case Returned():
            return None
        case Crashed(exception=str() as exception):
            return exception
        case _:
            return str(outcome.code)


def returned(value: object, limits: Limits) -> HandlerOutcome:
    """Convert the return value of a handler. This never raises, whatever the value's own code does."""
    try:
        return Returned(text_of(value, limits))
    except (Unfit, TooLarge) as error:
        return _refused(error)


def _refused(error: Unfit | TooLarge) -> Crashed:
    return Crashed(Code.INVALID_RESULT, part=error.part) if isinstance(error, Unfit) else Crashed(Code.RESULT_TOO_LARGE)


def raised(error: BaseException, limits: Limits) -> HandlerOutcome:
    """Convert an exception of a handler. This never raises, whatever the exception's own code does.

    A group means the same as its members, if all are of one kind: an `asyncio.TaskGroup` raises one for every failure.
    """
    inside = members(error)

    def all_are(*kinds: type[BaseException]) -> bool:
        return all(is_a(member, *kinds) for member in inside)

    if (all_are(WorkerFailure) or all_are(WorkerCancelled)) and (outcome := _declared_outcome(inside, limits)):
        return outcome
    if all_are(asyncio.CancelledError):
        return Crashed(Code.HANDLER_CANCELLED)
    if all_are(GaveWay):
        return Failed(Code.WORKER_STOPPED.value, retryable=True, details=None)
    if all_are(CancelledOnRequest):
        return Withdrew(WorkerCancelled.code, details=None)
    if all_are(WorkerInterrupted, Stopped):
        return Crashed(Code.HANDLER_CANCELLED, line=portable_line(error))
    exited = all_are(SystemExit, KeyboardInterrupt, GeneratorExit)
    return Crashed(Code.HANDLER_EXITED if exited else Code.HANDLER_RAISED, class_name(error), line=portable_line(error))


def _declared_outcome(errors: Sequence[Any], limits: Limits) -> HandlerOutcome | None:
    """Convert exceptions that are all a WorkerFailure, or all a WorkerCancelled. Return None if a code is not valid.

    The first one counts. Another attempt is only safe if every failure says so.
    """
    first = errors[0]
    try:
        # `str.__str__` also makes a str of a StrEnum's member.
        code = str.__str__(parse_code(first.code, "code"))
        details = text_of(first.details, limits)
        if is_a(first, WorkerCancelled):
            return Withdrew(code, details, is_a(first, Withdrawn))
        retryable = all(bool(failure.retryable) for failure in errors)
        return Failed(code, retryable, details, _longest_wait_ms(errors) if retryable else None)
    except (Unfit, TooLarge) as error:
        return _refused(error)
    except BaseException:  # noqa: BLE001 - a subclass may not have called `super().__init__()`, or have properties
        return None


def _longest_wait_ms(failures: Sequence[Any]) -> int | None:
    waits = []
    for failure in failures:
        with suppress(ValueError):  # None, or a subclass uses the name for something else
            waits.append(math.ceil(min(1000 * wait_s(failure.retry_after_s), RETRY_AFTER_MS_MAX)))
    return max(waits, default=None)


def judge(outcome: HandlerOutcome | None, stop: StopReason | None, *, asked: bool) -> Report:
    """Return the report. `outcome` is None if the handler has not ended. `stop` is the last reason to stop."""
    if outcome is None:
        assert stop is not None, "a handler only has no outcome if it was told to stop"
        return unknown(_STOPPED[stop])
    if isinstance(outcome, Uncalled):
        return uncalled(outcome, asked=asked)
    if stop in TOO_LATE:
        return _late(outcome, stop)
    match outcome:
        case Returned(result, receipts):
            report = Report(outcome=Outcome.SUCCEEDED, result=result, receipts=receipts)
        case Failed(code, retryable, details, wait_ms):
            report = Report(
                outcome=Outcome.FAILED, error_code=code, retryable=retryable, result=details, retry_after_ms=wait_ms
            )
        case Withdrew(code, details) if asked:
            report = Report(outcome=Outcome.CANCELLED, error_code=code, result=details)
        case Withdrew(code, details, True):
            report = Report(outcome=Outcome.FAILED, error_code=code, result=details)
        case Withdrew():
            report = unknown(Code.CANCELLED_UNASKED)
        case Crashed(Code.HANDLER_CANCELLED, line=line) if stop is not None:
            report = unknown(_STOPPED[stop], line=line)
        case Crashed(broken, exception, part, line):
            report = unknown(broken, exception=exception, part=part, line=line)
    return report


def uncalled(outcome: Uncalled = NOT_CALLED, *, asked: bool) -> Report:
    """Return the report about a started attempt whose handler was not called: it has no effect.

    Another attempt may help, unless it is the payload that cannot be read.
    """
    if asked:
        code = Code.CANCELLED_UNCALLED
        return Report(outcome=Outcome.CANCELLED, error_code=code, result=_evidence(code))
    return Report(
        outcome=Outcome.FAILED,
        error_code=outcome.code,
        retryable=outcome.code is Code.HANDLER_NOT_CALLED,
        result=_evidence(outcome.code, at=outcome.at),
    )


def unknown(code: Code, **evidence: str | None) -> Report:
    """Return a report with an unknown effect."""
    return Report(outcome=Outcome.UNKNOWN, error_code=code, result=_evidence(code, **evidence))


def _late(outcome: Returned | Failed | Withdrew | Crashed, stop: StopReason | None) -> Report:
    assert stop is not None
    code = _STOPPED[stop]
    said: dict[str, Any] = {"late": _SAYS[type(outcome)].value}
    match outcome:
        case Returned(content) | Failed(_, _, content) | Withdrew(_, content):
            if content is not None:
                said["late_result"] = msgspec.Raw(content.encode())
        case Crashed(_, exception, _, line):
            said |= {"exception": exception, "line": line}
    text = _evidence(code, **said)
    try:
        text = result_text(text.encode())
    except InvalidValue:  # too large or too deep to be included in the evidence
        said.pop("late_result")
        text = _evidence(code, **said)
    return Report(outcome=Outcome.UNKNOWN, error_code=code, result=text)


def _evidence(code: Code, **more: Any) -> str:
    content = {"reason": REASONS[code], **{name: value for name, value in more.items() if value is not None}}
    return strict.canonical(content).decode()
