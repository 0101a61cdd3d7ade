"""Turn the arguments of `submit` and `schedule` into a task."""

from __future__ import annotations

import math
import operator
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from numbers import Real
from typing import TYPE_CHECKING, Any, Final, TypeVar

from msgspec import UNSET, Raw, UnsetType, structs, to_builtins

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.tasks import DAY_MS, DELAY_MS_MAX, EXECUTION_MS_MIN, RecoverySafety, RetryPolicy, SubmitTask
from orbit.protocol.json.values import format_time
from orbit.protocol.limits import Limits
from orbit.sdk.errors import HTTPError, InvalidRequest
from orbit.sdk.usercode.exceptions import logs_details
from orbit.sdk.usercode.results import Unfit, payload_of, size_of
from orbit.sdk.usercode.standins import plain

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

T = TypeVar("T")

_LIMITS: Final = Limits()
_YES: Final = frozenset({"true", "t", "yes", "y", "on", "1", "idempotent"})
_NO: Final = frozenset({"false", "f", "no", "n", "off", "0", "none", "", "reconcile_only"})
TIMEOUT_MS: Final = 3_600_000
_RETRY: Final = RetryPolicy()
_LONGEST_MS: Final = {"timeout_s": 30 * DAY_MS, "attempt_timeout_s": DAY_MS}


def task_of(
    queue_id: str,
    handler: str,
    payload: object,
    *,
    labels: dict[str, str] | None = None,
    version: str = "v1",
    payload_version: str = "v1",
    max_attempts: int = 1,
    idempotent: bool = False,
    priority: int = 0,
    concurrency_key: str | None = None,
    timeout_s: float | timedelta | UnsetType | None = UNSET,
    attempt_timeout_s: float | timedelta | None = 300,
    retry_delay_s: float | timedelta | None = None,
    retry_max_delay_s: float | timedelta | None = None,
    delay_s: float | timedelta | None = 0,
    not_before: object = None,
    limits: Limits = _LIMITS,
) -> SubmitTask:
    """Build the request, with the defaults of `OrbitClient.submit`. Raises InvalidRequest."""
    if not_before is not None and delay_s:
        raise InvalidRequest("give delay_s or not_before, not both")
    check_size(payload, limits)
    content = json_of(payload)
    first_ms, longest_ms = _waits_ms(retry_delay_s, retry_max_delay_s)
    retry = RetryPolicy(
        max_attempts=whole(max_attempts, "max_attempts"),
        initial_delay_ms=first_ms,
        max_delay_ms=longest_ms,
        attempt_timeout_ms=_limit_ms(attempt_timeout_s, "attempt_timeout_s"),
    )
    if timeout_s is not UNSET:
        timeout_ms = _limit_ms(timeout_s, "timeout_s")
    elif retry_delay_s is None and retry_max_delay_s is None:
        # Not the time of all attempts: that would change the content of many tasks whose keys are stored.
        timeout_ms = default_timeout_ms(retry.attempt_timeout_ms)
    else:
        timeout_ms = default_timeout_ms(_all_attempts_ms(retry))
    return SubmitTask(
        queue_id=queue_id,
        handler=_texts(handler, "handler"),
        handler_version=_texts(version, "version"),
        payload_version=_texts(payload_version, "payload_version"),
        payload=Raw(content),
        recovery_safety=RecoverySafety.IDEMPOTENT if _flag(idempotent, "idempotent") else RecoverySafety.RECONCILE_ONLY,
        task_timeout_ms=timeout_ms,
        retry=retry,
        priority=whole(priority, "priority"),
        concurrency_key=UNSET if concurrency_key is None else _texts(concurrency_key, "concurrency_key"),
        labels=_texts(labels, "labels") if labels else UNSET,
        delay_ms=milliseconds(0 if delay_s is None else delay_s, "delay_s", 0, DELAY_MS_MAX) or UNSET,
        not_before=UNSET if not_before is None else _start(not_before),
    )


def json_of(payload: object) -> bytes:
    """Return the JSON of a payload. Raises InvalidRequest."""
    try:
        # Only the caller, who owns the payload, reads this error, unless that is a handler whose errors are logged.
        return payload_of(payload, name_keys=not logs_details())
    except Unfit as error:
        raise InvalidRequest(f"payload: {error.part} cannot be written as JSON") from None


def default_timeout_ms(needed_ms: int) -> int:
    """Return the time of a task that is given none: an hour, unless that would cut short what it has asked for."""
    return min(max(TIMEOUT_MS, needed_ms), _LONGEST_MS["timeout_s"])


def earlier_form(task: SubmitTask) -> SubmitTask | None:
    """Return what releases up to 0.4.0 have made of a task without a timeout, or None if that is the same task.

    They gave it an hour even if its attempt needed more, and its key may be stored with that content.
    """
    return None if task.task_timeout_ms == TIMEOUT_MS else structs.replace(task, task_timeout_ms=TIMEOUT_MS)


async def send_either(send: Callable[[SubmitTask], Awaitable[T]], task: SubmitTask, earlier: SubmitTask | None) -> T:
    """Send a task. If its key or name is taken, send its `earlier_form`, which can then only find what is stored.

    As safe to cancel as `send`.
    """
    try:
        return await send(task)
    except HTTPError as error:
        if earlier is None or error.code not in (ErrorCode.IDEMPOTENCY_CONFLICT, ErrorCode.STATE_CONFLICT):
            raise
    return await send(earlier)


def check_size(payload: object, limits: Limits = _LIMITS) -> None:
    """Raise InvalidRequest if no request can hold a payload. Other checks need many times the memory of its text."""
    if size_of(payload) > limits.request_body_bytes:
        raise InvalidRequest(f"payload: must not exceed {limits.payload_bytes} bytes")


def limit_refused(name: str) -> InvalidRequest:
    """Return the error for a `timeout_s` or `attempt_timeout_s` that is out of range."""
    least, most = EXECUTION_MS_MIN / 1000, _LONGEST_MS[name] // 1000
    return InvalidRequest(f"{name}: must be a number of seconds from {least:g} to {most}, or None for the longest")


def milliseconds(value: object, name: str, least_ms: int, most_ms: int) -> int:
    """Convert an argument. Raises InvalidRequest."""
    if not least_ms <= (count := seconds(value, name) * 1000) <= most_ms:
        raise InvalidRequest(f"{name}: must be a number of seconds from {least_ms // 1000} to {most_ms // 1000}")
    return round(count)


def seconds(value: object, name: str) -> float:
    """Read a duration, which can be infinite. Raises InvalidRequest."""
    if isinstance(value := _meant(value), timedelta):
        return value.total_seconds()
    with suppress(OverflowError, ValueError):
        if isinstance(value, Real | Decimal) and not math.isnan(value):
            return float(value)
    raise InvalidRequest(f"{name}: must be a number of seconds, such as 60, or a timedelta")


def whole(value: Any, name: str) -> int:
    """Read an integer, also one of numpy or of an Enum. Raises InvalidRequest."""
    if isinstance(value := _meant(value), bool) or not hasattr(value, "__index__"):
        raise InvalidRequest(f"{name}: must be an int, not {type(value).__name__}")
    return operator.index(value)


def _meant(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else plain(value)


def _texts(value: Any, name: str) -> Any:
    """Resolve the stand-ins in a text or in labels, such as Django's lazy strings. The request checks the rest."""

    def resolved(part: object) -> object:
        if (meant := plain(part)) is part:
            advice = "; compute it where you submit the task" if callable(part) else ""
            raise InvalidRequest(f"{name}: needs a str, not {type(part).__name__}{advice}")
        return meant

    return value if type(value) is str else to_builtins(value, enc_hook=resolved)


def _waits_ms(delay_s: object, max_delay_s: object) -> tuple[int, int]:
    """Return the first and the longest wait between attempts. The default of one gives way to the other's value."""
    first, longest = (
        None if value is None else max(1, milliseconds(value, name, 0, DAY_MS))  # Orbit's shortest wait is 1 ms
        for name, value in (("retry_delay_s", delay_s), ("retry_max_delay_s", max_delay_s))
    )
    first = first or min(_RETRY.initial_delay_ms, longest or DAY_MS)
    longest = longest or max(_RETRY.max_delay_ms, first)
    if longest < first:
        raise InvalidRequest("retry_max_delay_s: must not be less than retry_delay_s")
    return first, longest


def _all_attempts_ms(retry: RetryPolicy) -> int:
    """Return how long all attempts and the waits between them can take."""
    attempts = min(retry.max_attempts, 100)  # more are refused later
    waits = (min(retry.initial_delay_ms << doublings, retry.max_delay_ms) for doublings in range(attempts - 1))
    return attempts * retry.attempt_timeout_ms + sum(waits)


def _limit_ms(value: object, name: str) -> int:
    if value is None:
        return _LONGEST_MS[name]
    # A node takes less than EXECUTION_MS_MIN for a key that an earlier release has accepted with it.
    if not 0 < (count := seconds(value, name) * 1000) <= _LONGEST_MS[name]:
        raise limit_refused(name)
    return round(count)


def _flag(value: object, name: str) -> bool:
    """A text, such as one from the environment, counts by its meaning. For Python, "False" would be true."""
    if isinstance(value := _meant(value), Real):
        return bool(value)
    if (word := str(value).strip().lower()) not in _YES | _NO:
        raise InvalidRequest(f"{name}: must be True or False")
    return word in _YES


def _start(not_before: object) -> str:
    if not isinstance(not_before, datetime) or not_before.utcoffset() is None:
        raise InvalidRequest("not_before: must be a datetime with a time zone")
    try:
        return format_time(not_before)
    except OverflowError:
        raise InvalidRequest("not_before: must be in the years 1 to 9998 in UTC") from None
