"""Turn the arguments of `submit` and `schedule` into a task."""

from __future__ import annotations

import math
import operator
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from numbers import Real
from typing import Any, Final

from msgspec import UNSET, Raw, to_builtins

from orbit.protocol.http.tasks import DAY_MS, DELAY_MS_MAX, EXECUTION_MS_MIN, RecoverySafety, RetryPolicy, SubmitTask
from orbit.protocol.json.values import format_time
from orbit.protocol.limits import Limits
from orbit.sdk.errors import InvalidRequest
from orbit.sdk.usercode.exceptions import logs_details
from orbit.sdk.usercode.results import Unfit, payload_of, size_of
from orbit.sdk.usercode.standins import plain

_LIMITS: Final = Limits()
_YES: Final = frozenset({"true", "t", "yes", "y", "on", "1", "idempotent"})
_NO: Final = frozenset({"false", "f", "no", "n", "off", "0", "none", "", "reconcile_only"})
_TIMEOUT_MS: Final = 3_600_000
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
    timeout_s: float | timedelta | None = None,
    attempt_timeout_s: float | timedelta = 300,
    delay_s: float | timedelta | None = 0,
    not_before: object = None,
    limits: Limits = _LIMITS,
) -> SubmitTask:
    """Build the request, with the defaults of `OrbitClient.submit`. Raises InvalidRequest.

    Without `timeout_s`, the task has an hour, or the time of one attempt if that is longer.
    """
    if not_before is not None and delay_s:
        raise InvalidRequest("give delay_s or not_before, not both")
    check_size(payload, limits)
    try:
        # Only the caller, who owns the payload, reads this error, unless that is a handler whose errors are logged.
        content = payload_of(payload, name_keys=not logs_details())
    except Unfit as error:
        raise InvalidRequest(f"payload: {error.part} cannot be written as JSON") from None
    attempt_ms = _limit_ms(attempt_timeout_s, "attempt_timeout_s")
    return SubmitTask(
        queue_id=queue_id,
        handler=_texts(handler, "handler"),
        handler_version=_texts(version, "version"),
        payload_version=_texts(payload_version, "payload_version"),
        payload=Raw(content),
        recovery_safety=RecoverySafety.IDEMPOTENT if _flag(idempotent, "idempotent") else RecoverySafety.RECONCILE_ONLY,
        task_timeout_ms=max(_TIMEOUT_MS, attempt_ms) if timeout_s is None else _limit_ms(timeout_s, "timeout_s"),
        retry=RetryPolicy(max_attempts=whole(max_attempts, "max_attempts"), attempt_timeout_ms=attempt_ms),
        priority=whole(priority, "priority"),
        concurrency_key=UNSET if concurrency_key is None else _texts(concurrency_key, "concurrency_key"),
        labels=_texts(labels, "labels") if labels else UNSET,
        # Not sent as 0, because an older platform refuses members that it does not know.
        delay_ms=milliseconds(0 if delay_s is None else delay_s, "delay_s", 0, DELAY_MS_MAX) or UNSET,
        not_before=UNSET if not_before is None else _start(not_before),
    )


def check_size(payload: object, limits: Limits = _LIMITS) -> None:
    """Raise InvalidRequest if no request can hold a payload. Other checks need many times the memory of its text."""
    if size_of(payload) > limits.request_body_bytes:
        raise InvalidRequest(f"payload: must not exceed {limits.payload_bytes} bytes")


def limit_refused(name: str) -> InvalidRequest:
    """Return the error for a `timeout_s` or `attempt_timeout_s` that is out of range."""
    least, most = EXECUTION_MS_MIN / 1000, _LONGEST_MS[name] // 1000
    return InvalidRequest(f"{name}: must be a number of seconds from {least:g} to {most}; every task has a time limit")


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


def _limit_ms(value: object, name: str) -> int:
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
