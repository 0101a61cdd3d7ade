"""Check the rules for a submitted task, and decide whether two submissions are the same."""

from __future__ import annotations

import hashlib
import re
from datetime import MAXYEAR, datetime, timedelta
from functools import cache
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.tasks import EXECUTION_MS_MIN
from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time, parse_time

if TYPE_CHECKING:
    from orbit.protocol.http.tasks import SubmitTask
    from orbit.protocol.limits import Limits


_EXPONENT: Final = re.compile(rb"[0-9][eE][+-]?[0-9]")
_DIGESTED_DEFAULTS: Final = frozenset(
    {"recovery_safety", "task_timeout_ms", "retry", "priority"}
    | {"max_attempts", "initial_delay_ms", "max_delay_ms", "attempt_timeout_ms"}
)
"""Stored digests contain the defaults of these members, so neither this set nor those defaults may change."""


def check(request: SubmitTask, payload: strict.Value, limits: Limits) -> None:
    """Check rules about several members, and the size, depth and numbers of the payload. Raises InvalidValue.

    `payload` is the parsed form of `request.payload`. The attempt timeout can be larger than the task's timeout; the
    smaller one counts. A `latest_start_at` in the past is accepted, but the task never starts.
    """
    if request.retry.max_delay_ms < request.retry.initial_delay_ms:
        raise InvalidValue("retry.max_delay_ms", "must not be smaller than retry.initial_delay_ms")
    first, last = _not_before(request), latest_start(request)
    if first is not None:
        if request.delay_ms:
            raise InvalidValue("not_before", "cannot be given together with delay_ms")
        if first.year == MAXYEAR:  # the deadline must fit into the calendar
            raise InvalidValue("not_before", f"must be before the year {MAXYEAR}")
        if last is not None and first >= last:
            raise InvalidValue("not_before", "must be before latest_start_at")
    text = bytes(request.payload)
    if len(text) > limits.payload_bytes:
        raise InvalidValue("payload", f"must not exceed {limits.payload_bytes} bytes")
    if strict.nests_deeper(text, limits.content_depth):
        raise InvalidValue("payload", f"must not nest deeper than {limits.content_depth} levels")
    # Most payloads are too short for a number with too many digits, and none with an exponent.
    if len(text) > limits.number_digits or _EXPONENT.search(text):
        strict.number_bounds(payload, limits, "payload")


def refusal_if_new(request: SubmitTask) -> InvalidValue | None:
    """Check the rules that are stricter than in an earlier release. They do not apply to a repeated submission."""
    if request.task_timeout_ms < EXECUTION_MS_MIN:
        return InvalidValue("task_timeout_ms", f"must be at least {EXECUTION_MS_MIN}")
    if request.retry.attempt_timeout_ms < EXECUTION_MS_MIN:
        return InvalidValue("retry.attempt_timeout_ms", f"must be at least {EXECUTION_MS_MIN}")
    return None


def latest_start(request: SubmitTask) -> datetime | None:
    """Parse the latest start. Raises InvalidValue, also if the date does not exist."""
    if request.latest_start_at is msgspec.UNSET:
        return None
    return parse_time(request.latest_start_at, "latest_start_at")


def available_at(request: SubmitTask, now: datetime) -> datetime:
    """Return when a task that is accepted `now` can start. An earlier time would let it overtake older tasks."""
    if (first := _not_before(request)) is not None:
        return max(now, first.replace(tzinfo=None))
    return now + timedelta(milliseconds=request.delay_ms) if request.delay_ms else now


def _not_before(request: SubmitTask) -> datetime | None:
    return None if request.not_before is msgspec.UNSET else parse_time(request.not_before, "not_before")


def digest(request: SubmitTask, payload: strict.Value) -> str:
    """Return the SHA-256 of the content, with defaults, sorted keys, no whitespace and canonical times.

    So an explicit default is the same as an absent member. The layout of the payload does not matter, but the text of
    its numbers does. Digests are stored for ever. So a member that is added in a later version is not included
    while it has its default value.
    """
    content = _members(request)
    content["retry"] = _members(request.retry)
    start = latest_start(request)
    if start is not None:
        content["latest_start_at"] = format_time(start)
    if (first := _not_before(request)) is not None:
        content["not_before"] = format_time(first)
    if request.delay_ms == 0:
        del content["delay_ms"]
    if not request.labels:
        content.pop("labels", None)
    content.pop("outbox_row", None)
    content["payload"] = payload
    return hashlib.sha256(strict.canonical(content)).hexdigest()


def _members(struct: msgspec.Struct) -> dict[str, Any]:
    members = msgspec.structs.asdict(struct)
    kind: type = type(struct)
    for name, default in _omitted_defaults(kind).items():
        if members[name] == default:
            del members[name]
    return members


@cache
def _omitted_defaults(kind: type[msgspec.Struct]) -> dict[str, object]:
    return {
        field.name: field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        for field in msgspec.structs.fields(kind)
        if not field.required and field.name not in _DIGESTED_DEFAULTS
    }
