"""Turn the arguments of `submit` and `schedule` into a task."""

from __future__ import annotations

from datetime import datetime

from msgspec import UNSET, Raw

from orbit.protocol.http.tasks import DELAY_MS_MAX, RecoverySafety, RetryPolicy, SubmitTask
from orbit.protocol.json.values import format_time
from orbit.sdk.errors import InvalidRequest
from orbit.sdk.usercode.exceptions import logs_details
from orbit.sdk.usercode.results import Unfit, payload_of


def task_of(
    queue_id: str,
    handler: str,
    payload: object,
    *,
    labels: dict[str, str] | None,
    version: str,
    payload_version: str,
    max_attempts: int,
    idempotent: bool,
    priority: int,
    concurrency_key: str | None,
    timeout_s: float,
    attempt_timeout_s: float,
    delay_s: float,
    not_before: object = None,
) -> SubmitTask:
    """Build the request. Raises InvalidRequest."""
    if not_before is not None:
        if delay_s:
            raise InvalidRequest("give delay_s or not_before, not both")
        if not isinstance(not_before, datetime) or not_before.utcoffset() is None:
            raise InvalidRequest("not_before: must be a datetime with a time zone")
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
        recovery_safety=RecoverySafety.IDEMPOTENT if idempotent else RecoverySafety.RECONCILE_ONLY,
        task_timeout_ms=round(timeout_s * 1000),
        retry=RetryPolicy(max_attempts=max_attempts, attempt_timeout_ms=round(attempt_timeout_s * 1000)),
        priority=priority,
        concurrency_key=UNSET if concurrency_key is None else concurrency_key,
        labels=labels or UNSET,
        # Not sent as 0, because an older platform refuses members that it does not know.
        delay_ms=milliseconds(delay_s, "delay_s", 0, DELAY_MS_MAX) or UNSET,
        not_before=UNSET if not_before is None else format_time(not_before),
    )


def milliseconds(seconds: object, name: str, least_ms: int, most_ms: int) -> int:
    """Convert an argument. Raises InvalidRequest."""
    if not isinstance(seconds, int | float) or not least_ms <= seconds * 1000 <= most_ms:
        raise InvalidRequest(f"{name}: must be a number of seconds from {least_ms // 1000} to {most_ms // 1000}")
    return round(seconds * 1000)
