"""Tables that decide what the runner does after each answer. No clock, no I/O.

The states of one attempt:

    RESERVED ──▶ STARTING ──▶ RUNNING ──▶ REPORTING ──▶ OVER
        │            │ └───── not called ────▲  │         ▲
        └────────────┴──── dropped ──────────┼──┼─────────┤
                                             └──┘ replaced report, late evidence
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import Final, NamedTuple

from orbit.protocol.backoff import LEASED_CEILING_S
from orbit.protocol.errors import ErrorCode
from orbit.protocol.worker.attempt import Outcome
from orbit.protocol.worker.frames import CAPACITY_MAX
from orbit.sdk.errors import InvalidRequest, NotSent, OrbitError, WorkerError
from orbit.sdk.runner.handlers import StopReason

RENEW_SHARE: Final = 1 / 3
"""Renew a lease after this share of it. Two more renewals can then fail before the lease is lost."""

RENEW_MAX_S: Final = 10.0
"""Renew a long lease after this time, so that nearly all of it is left whenever an outage begins."""

AGAIN_MAX_S: Final = LEASED_CEILING_S
"""The longest wait before an operation is repeated on the same connection."""

GRACE_S: Final[Mapping[StopReason, float]] = MappingProxyType(
    {
        # Shorter than the safety margin of a lease, so that the report still counts.
        StopReason.DEADLINE: 0.1,
        StopReason.LEASE_LOST: 1.0,
        StopReason.SHUTDOWN: 1.0,
    }
)
"""How long to wait for a handler that must stop, before its attempt is reported without its outcome."""


CLEANUP_S: Final = 2.0
"""The end of an attempt's time that a handler in a child process gets for cleaning up; see `cleanup_s`."""


class GracePeriods(NamedTuple):
    """So many seconds after a handler in a child process was told to stop, it gets an exception, and it is killed."""

    interrupt_s: float
    kill_s: float


FORCE: Final[Mapping[StopReason, GracePeriods]] = MappingProxyType(
    {
        # Its outcome still counts, so it has time to say what it has left.
        StopReason.CANCEL_REQUESTED: GracePeriods(5.0, 7.0),
        StopReason.DEADLINE: GracePeriods(0.02, CLEANUP_S),
        # Within the safety margin of a lease. No other reason lets a child live longer than this one would.
        StopReason.LEASE_LOST: GracePeriods(0.02, 0.1),
        StopReason.SHUTDOWN: GracePeriods(0.4, 0.9),
    }
)

TERMINATE: Final = GracePeriods(0.2, 0.2 + CLEANUP_S)
"""What follows a SIGTERM for one handler. If it has its own function for that signal, this comes first."""

LAPSE_TOLERANCE_S: Final = 0.5
"""If a handler is stopped so close to the attempt's deadline, the reason is the deadline, not a lost lease."""

DEFECTS_MAX: Final = 30
"""How often to try an operation that Orbit answers with INTERNAL. This takes about half a minute.

The runner waits for the end of an outage without a limit. But after INTERNAL, the operation may never succeed."""


class Stage(StrEnum):
    """The stage of an attempt."""

    RESERVED = "RESERVED"
    STARTING = "STARTING"
    RUNNING = "RUNNING"
    REPORTING = "REPORTING"
    OVER = "OVER"


NEXT_STAGES: Final[Mapping[Stage, frozenset[Stage]]] = MappingProxyType(
    {
        Stage.RESERVED: frozenset({Stage.STARTING, Stage.OVER}),
        Stage.STARTING: frozenset({Stage.RUNNING, Stage.REPORTING, Stage.OVER}),
        Stage.RUNNING: frozenset({Stage.REPORTING}),
        Stage.REPORTING: frozenset({Stage.REPORTING, Stage.OVER}),
        Stage.OVER: frozenset(),
    }
)


class RequestType(StrEnum):
    """The operations of the runner on an attempt."""

    RESUME = "resume"
    START = "start"
    RENEW = "renew"
    FINISH = "finish"


class NextStep(StrEnum):
    """What to do after an operation did not succeed."""

    AGAIN = "again"  # it was not carried out: wait, and send the same message again
    UNSURE = "unsure"  # it may have been carried out: wait, and send the same message again
    RECONNECT = "reconnect"  # it may have been carried out: reconnect, resume, and send the same message again
    GIVE_UP = "give up"  # it was permanently refused
    REPLACE = "replace"  # this report was refused, but Orbit may accept another one


_ALWAYS: Final[Mapping[str, NextStep]] = MappingProxyType(
    {
        ErrorCode.UNAVAILABLE: NextStep.UNSURE,
        ErrorCode.INTERNAL: NextStep.UNSURE,
        ErrorCode.RATE_LIMITED: NextStep.AGAIN,
        ErrorCode.SESSION_FENCED: NextStep.RECONNECT,
    }
)
_OF_FINISH: Final[Mapping[str, NextStep]] = MappingProxyType(
    {
        # A newer Orbit can have smaller limits for numbers than this version of the SDK.
        ErrorCode.INVALID_ARGUMENT: NextStep.REPLACE,
        ErrorCode.PAYLOAD_TOO_LARGE: NextStep.REPLACE,
    }
)


_BOUNDED: Final[Mapping[RequestType, NextStep]] = MappingProxyType(
    # A renewal needs no limit here, because the end of the lease limits it.
    {RequestType.RESUME: NextStep.GIVE_UP, RequestType.START: NextStep.GIVE_UP, RequestType.FINISH: NextStep.REPLACE}
)


def is_defect(error: OrbitError) -> bool:
    """Whether Orbit failed with an internal error. This operation may be the cause."""
    return isinstance(error, WorkerError) and error.code == ErrorCode.INTERNAL


def after(request_type: RequestType, error: OrbitError, defects: int = 0) -> NextStep:
    """Decide what to do after an operation has raised. `defects` counts its internal errors, including this one."""
    if defects >= DEFECTS_MAX and request_type in _BOUNDED:
        return _BOUNDED[request_type]
    if isinstance(error, WorkerError):
        special = _OF_FINISH.get(error.code) if request_type is RequestType.FINISH else None
        # An unknown code from a newer Orbit counts as a refusal, because a handler must not run on a guess.
        return special or _ALWAYS.get(error.code, NextStep.GIVE_UP)
    if isinstance(error, NotSent):
        return NextStep.AGAIN
    if isinstance(error, InvalidRequest):
        return NextStep.REPLACE if request_type is RequestType.FINISH else NextStep.GIVE_UP
    return NextStep.RECONNECT


def after_report(outcome: Outcome, code: str) -> NextStep:
    """Decide what to do after a report was permanently refused. CANCELLED needs a request to cancel."""
    if outcome is Outcome.CANCELLED and code == ErrorCode.STATE_CONFLICT:
        return NextStep.REPLACE
    return NextStep.GIVE_UP


def room(concurrency: int, lingering: int, reporting: int) -> int:
    """Return the capacity to announce: all slots except those of handlers that continue after their report.

    It is 0 if more reports than slots wait for an answer, so that they cannot fill the memory.
    """
    if reporting > concurrency:
        return 0
    return min(CAPACITY_MAX, max(0, concurrency - lingering))


def cleanup_s(timeout_s: float) -> float:
    """Return how much earlier a handler in a child process must stop.

    When the time is over, Orbit can begin the next attempt, so the child must be gone by then.
    """
    return min(CLEANUP_S, timeout_s / 10)


def why_late(lease_deadline: float, attempt_deadline: float) -> StopReason:
    """Return why a handler must stop at the end of its lease: the attempt's time is over, or a renewal is missing."""
    return StopReason.DEADLINE if lease_deadline >= attempt_deadline - LAPSE_TOLERANCE_S else StopReason.LEASE_LOST


def renew_at(asked_at: float, deadline: float) -> float:
    """Return the time to renew a lease with this local deadline.

    Like the deadline, it counts from when the worker asked for the lease, because the answer may have been slow.
    """
    return asked_at + min(max(0.0, deadline - asked_at) * RENEW_SHARE, RENEW_MAX_S)
