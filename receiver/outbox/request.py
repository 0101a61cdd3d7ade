"""Build a task's row for the outbox from its arguments, and decode the request in a stored row again.

The column `request` holds the JSON that the relay submits, without the queue's id. For a task with the option `after`,
a second JSON document follows in the same column, with the keys of the tasks to wait for.

The task is validated as Orbit would validate it, so that a mistake is raised in the application's own call, and not
later in the relay.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from types import MappingProxyType
from typing import Any, Final, TypedDict, cast

import msgspec

from orbit import tracing
from orbit.protocol.encrypted import key_id_in
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.http import submission
from orbit.protocol.http.convert import convert
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.json import strict
from orbit.protocol.json.typed import typed_id
from orbit.protocol.json.values import new_id, parse_key
from orbit.protocol.limits import Limits
from orbit.runtime.settings import unless_blank
from orbit.sdk.errors import InvalidRequest
from orbit.sdk.runner.current import reraising_interruption
from orbit.sdk.submission import earlier_form, limit_refused, task_of
from orbit.sdk.usercode.standins import plain
from receiver.core.context.origin import ORIGIN, REPLAYED_TASK
from receiver.core.handler.current import CURRENT_CALL
from receiver.core.records.outbox.identity import repeatable_id
from receiver.core.records.outbox.order import head_start_s
from receiver.core.records.outbox.replayed import unchecked_reason
from receiver.core.records.outbox.states import NO_QUEUE, RowState, without_keys
from receiver.outbox.after import as_blocked_row, parse_after
from receiver.outbox.keys import DerivedKey
from receiver.outbox.records.inserts import AFTER_PAYLOAD, BEFORE_PAYLOAD, DIGEST_LABEL, PAYLOAD_PARAMETERS
from receiver.outbox.records.revocations import insert_parameters, make_target

QUEUE_VARIABLE: Final = "ORBIT_QUEUE_ID"

_LIMITS: Final = Limits()
_PLACEHOLDER_QUEUE: Final = "0" * 32
"""Validation needs a queue id, but a row may name none. This one is cut from the JSON before it is stored."""
_DEFAULT_OPTIONS: Final = MappingProxyType(
    {name: default for name, default in (task_of.__kwdefaults__ or {}).items() if name != "limits"}
)
_OPTION_BY_TIME_LIMIT: Final = MappingProxyType(
    {"task_timeout_ms": "timeout_s", "retry.attempt_timeout_ms": "attempt_timeout_s"}
)
"""For each time limit of a request, the option that sets it, which an error message should name."""
_decode_task: Final = msgspec.json.Decoder(SubmitTask).decode


class Options(TypedDict, total=False):
    """The options of `OrbitClient.submit`, with the same defaults, the queue, and the tasks to wait for."""

    queue_id: str | None
    after: Iterable[str] | None
    after_any_end: bool
    labels: dict[str, str] | None
    version: str
    payload_version: str
    max_attempts: int
    idempotent: bool
    priority: int
    concurrency_key: str | None
    timeout_s: float | timedelta | None
    attempt_timeout_s: float | timedelta | None
    retry_delay_s: float | timedelta | None
    retry_max_delay_s: float | timedelta | None
    delay_s: float | timedelta | None
    not_before: datetime | None


class _ComparedFields(msgspec.Struct):
    payload: msgspec.Raw
    handler_version: str = ""
    labels: dict[str, str] | None = None


_decode_compared: Final = msgspec.json.Decoder(_ComparedFields).decode


@reraising_interruption()
def build_row(
    handler: str, payload: object, key: str, options: Options, *, configured_queue: str | None = None
) -> dict[str, Any]:
    """Return the parameters of a task's INSERT. Raises InvalidRequest, and TypeError for an unknown option."""
    task_options: dict[str, Any] = {**_DEFAULT_OPTIONS, **options}
    queue_id = task_options.pop("queue_id", None)
    after_option, any_end = task_options.pop("after", None), task_options.pop("after_any_end", False)
    check_option_names(task_options, Options.__annotations__)
    handler, key = plain(handler), plain(key)  # turns a lazy string or a subclass of str into a str
    for name, value in (("handler", handler), ("key", key)):
        if not isinstance(cast("object", value), str):
            raise InvalidRequest(f"{name}: must be a str, not {type(value).__name__}")
    try:
        parse_key(key, "key")
        queue_id = resolve_queue_id(queue_id, configured_queue)
        text = _encode_task(task_of(_PLACEHOLDER_QUEUE, handler, payload, **task_options))
        document: Any = strict.parse(text, max_bytes=len(text))
        request = convert(text, SubmitTask)
        submission.check(request, document["payload"], _LIMITS)
        # Orbit has further rules for a task that it does not have yet: its time limits must not be too short.
        if refusal := submission.refusal_if_new(request):
            option = _OPTION_BY_TIME_LIMIT.get(refusal.path)
            raise refusal if option is None else limit_refused(option)
    except InvalidJSON as error:
        raise InvalidRequest(f"payload: {error.reason}") from None
    except InvalidValue as error:
        raise InvalidRequest(str(error)) from None
    # Cut out the placeholder for the queue, which is the first field.
    text = b"{" + text.removeprefix(_json_prefix(_PLACEHOLDER_QUEUE).encode())
    trace, digest = tracing.current(), submission.digest(request, document["payload"])
    row = {
        "operation_key": key,
        "queue_id": queue_id,
        "handler": request.handler,
        # As hexadecimal digits, no character set of the application's connection can change it.
        "request_hex": text.hex(),
        "request_bytes": len(text),
        "request_sha256": digest,
        "row_id": _new_row_id(digest),
        "head_start_s": head_start_s(request, datetime.now(UTC).replace(tzinfo=None)),
        "trace": None if trace is None else trace.text,
    }
    if "timeout_s" not in options and (earlier := earlier_form(request)):
        # In releases up to 0.4.0, the default timeout was an hour even if an attempt needed more, so the same call gave
        # another digest. With this second digest, the INSERT recognises a row of such a release as the same task.
        row["earlier_sha256"] = submission.digest(earlier, document["payload"])
    return _mark_repetition(as_blocked_row(row, after) if (after := parse_after(key, after_option, any_end)) else row)


def _new_row_id(request_sha256: str) -> str:
    if (origin := ORIGIN.get()) is None or origin.has_ended:
        return new_id()
    # A batch function has no single event. Its keys must follow from the events, so they need no writer.
    return repeatable_id(origin.event_id or "", request_sha256, follows_result=CURRENT_CALL.get() is not None)


def _mark_repetition(row: dict[str, Any]) -> dict[str, Any]:
    """Mark the row of a result function, which may have had its result before a restore. A blocked row stays so."""
    if (replayed_task_id := REPLAYED_TASK.get()) is not None:
        # A replay can bring results in another order than the first time. If the last of two payments sends a bonus,
        # the other payment may send it now, under a new key, and it would run twice. So the row is written as refused,
        # which no relay sends, and its `reason` tells the replay to look the key up in Orbit.
        return {"state": RowState.REFUSED.value} | row | {"reason": unchecked_reason(replayed_task_id)}
    return row


def with_payload_comparison(row: dict[str, Any], key: str) -> dict[str, Any]:
    """Extend a row of `build_row`, so that its INSERT compares only the payload with a row that has the same key.

    `receiver.outbox.records.inserts` says what counts as the same task, and why.
    """
    if isinstance(key, DerivedKey):
        return row | _comparison_parameters(b"", b"")  # the empty prefix matches every stored payload
    hex_length = 2 * row["request_bytes"]
    request, after_hex = bytes.fromhex(row["request_hex"][:hex_length]), row["request_hex"][hex_length:]
    task = _decode_compared(request)
    if key_id_in(task.handler_version) and (digests := (task.labels or {}).get(DIGEST_LABEL)):
        return row | {"digests_hex": digests.encode().hex()}
    as_written = bytes(task.payload)
    # The payload is stored with its JSON fields sorted, so that equal payloads have equal texts. Release 0.4.0 has
    # stored them in their original order, so the INSERT accepts either form.
    canonical = strict.canonical(strict.parse(as_written, max_bytes=len(as_written)))
    request = request.replace(BEFORE_PAYLOAD + as_written, BEFORE_PAYLOAD + canonical, 1)
    stored = {"request_hex": request.hex() + after_hex, "request_bytes": len(request)}
    # With AFTER_PAYLOAD, a payload cannot match the beginning of a longer one.
    return row | stored | _comparison_parameters(canonical + AFTER_PAYLOAD, as_written + AFTER_PAYLOAD)


def _comparison_parameters(canonical: bytes, as_written: bytes) -> dict[str, Any]:
    values = len(canonical), hashlib.sha256(canonical).hexdigest(), hashlib.sha256(as_written).hexdigest()
    return dict(zip(PAYLOAD_PARAMETERS, values, strict=True))


def build_revocation(key: str, queue_id: str | None, configured_queue: str | None = None) -> dict[str, str | None]:
    """Return the parameters of the INSERT that revokes an App's task. Raises InvalidRequest."""
    try:
        return insert_parameters(
            make_target("key", parse_key(key, "key")), resolve_queue_id(queue_id, configured_queue)
        )
    except InvalidValue as error:
        raise InvalidRequest(str(error)) from None


def check_option_names(options: Mapping[str, object], known: Mapping[str, object]) -> None:
    if unknown := options.keys() - known.keys():
        raise TypeError(f"a task has no option {min(unknown)!r}; the options are {', '.join(sorted(known))}")


def decode_request(request: str | bytes, queue_id: str) -> SubmitTask:
    """Decode the column `request`. Raises InvalidJSON or msgspec.ValidationError if somebody has damaged it."""
    stored = without_keys(request.encode() if isinstance(request, str) else request)
    text = _json_prefix(queue_id or _PLACEHOLDER_QUEUE).encode() + stored[1:]
    strict.parse(text, max_bytes=len(text))  # as in `build_row`; msgspec alone has no limit for nesting
    return _decode_task(text)


def _encode_task(task: SubmitTask) -> bytes:
    """A value that cannot be encoded becomes null, so that validation can name its field."""
    return msgspec.json.encode(task, enc_hook=lambda _: None)


def _json_prefix(queue_id: str) -> str:
    return f'{{"queue_id":"{queue_id}",'


def resolve_queue_id(queue_id: str | None, configured: str | None) -> str:
    """Return the id of the queue that the caller means, or NO_QUEUE.

    `configured` comes from Django's settings.
    """
    if queue_id is not None:
        return typed_id(str(queue_id), "queue_id")
    if (call := CURRENT_CALL.get()) is not None:
        return call.event.queue_id
    if configured := unless_blank(os.environ, QUEUE_VARIABLE) or configured:
        return typed_id(str(configured), QUEUE_VARIABLE)
    return NO_QUEUE
