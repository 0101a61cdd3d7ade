"""Turn the arguments of `submit` and `schedule` into a task."""

from __future__ import annotations

import math
import operator
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from numbers import Real
from typing import Any, Final

from msgspec import UNSET, Raw

from orbit.protocol.http.tasks import DELAY_MS_MAX, RecoverySafety, RetryPolicy, SubmitTask
from orbit.protocol.json.values import format_time
from orbit.protocol.limits import Limits
from orbit.sdk.errors import InvalidRequest
from orbit.sdk.usercode.exceptions import logs_details
from orbit.sdk.usercode.results import Unfit, payload_of, written

_LIMITS: Final = Limits()
_YES: Final = frozenset({"true", "yes", "on", "1"})
_NO: Final = frozenset({"false", "no", "off", "0", "none", ""})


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
    timeout_s: float | timedelta = 3_600,
    attempt_timeout_s: float | timedelta = 300,
    delay_s: float | timedelta = 0,
    not_before: object = None,
    limits: Limits = _LIMITS,
) -> SubmitTask:
    """Build the request, with the defaults of `OrbitClient.submit`. Raises InvalidRequest."""
    if not_before is not None and delay_s:
        raise InvalidRequest("give delay_s or not_before, not both")
    # The checks of a payload need many times the memory of its text, so one that no request can hold is refused first.
    if _size(payload) > limits.request_body_bytes:
        raise InvalidRequest(f"payload: must not exceed {limits.payload_bytes} bytes")
    try:
        # Only the caller, who owns the payload, reads this error, unless that is a handler whose errors are logged.
        content = payload_of(payload, name_keys=not logs_details())
    except Unfit as error:
        raise InvalidRequest(f"payload: {error.part} cannot be written as JSON") from None
    return SubmitTask(
        queue_id=queue_id,
        handler=handler,
        handler_version=version,
        payload_version=payload_version,
        payload=Raw(content),
        recovery_safety=RecoverySafety.IDEMPOTENT if _flag(idempotent, "idempotent") else RecoverySafety.RECONCILE_ONLY,
        task_timeout_ms=_limit_ms(timeout_s, "timeout_s"),
        retry=RetryPolicy(
            max_attempts=whole(max_attempts, "max_attempts"),
            attempt_timeout_ms=_limit_ms(attempt_timeout_s, "attempt_timeout_s"),
        ),
        priority=whole(priority, "priority"),
        concurrency_key=UNSET if concurrency_key is None else concurrency_key,
        labels=labels or UNSET,
        # Not sent as 0, because an older platform refuses members that it does not know.
        delay_ms=milliseconds(delay_s, "delay_s", 0, DELAY_MS_MAX) or UNSET,
        not_before=UNSET if not_before is None else _start(not_before),
    )


def milliseconds(value: object, name: str, least_ms: int, most_ms: int) -> int:
    """Convert an argument. Raises InvalidRequest."""
    if not least_ms <= (count := seconds(value, name) * 1000) <= most_ms:
        raise InvalidRequest(f"{name}: must be a number of seconds from {least_ms // 1000} to {most_ms // 1000}")
    return round(count)


def seconds(value: object, name: str) -> float:
    """Read a duration, which can be infinite. Raises InvalidRequest."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    with suppress(OverflowError, ValueError):
        if isinstance(value, Real | Decimal) and not math.isnan(value):
            return float(value)
    raise InvalidRequest(f"{name}: must be a number of seconds, such as 60, or a timedelta")


def whole(value: Any, name: str) -> int:
    """Read an integer, also one of numpy. Raises InvalidRequest."""
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise InvalidRequest(f"{name}: must be an int, not {type(value).__name__}")
    return operator.index(value)


def _limit_ms(value: object, name: str) -> int:
    if math.isinf(count := seconds(value, name) * 1000):
        raise InvalidRequest(f"{name}: must be a finite number of seconds, because every task has a time limit")
    return round(count)


def _flag(value: object, name: str) -> bool:
    """A text, such as one from the environment, counts by its meaning. For Python, "False" would be true."""
    if isinstance(value, Real):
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


def _size(payload: object) -> int:
    with suppress(BaseException):  # `payload_of` says what is wrong
        return len(written(payload))
    return 0
