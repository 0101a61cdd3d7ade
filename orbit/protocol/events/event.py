"""An event about a change of a task's state. It is parsed once into checked fields, its canonical text and its digest.

The inbox row, the view and all comparisons use this object. Unknown members are allowed. They stay in the text and are
part of the digest, so that events of a newer Orbit are stored completely. Two texts with the same meaning are the
same event, for example with a time in another time zone, or with an explicit `false` instead of an absent member.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Self, TypeVar, overload

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json import strict
from orbit.protocol.json.decoding import Decoder
from orbit.protocol.json.members import read_flag
from orbit.protocol.json.strict import Number, Value, as_int
from orbit.protocol.json.values import (
    COUNT_MAX,
    parse_any_time,
    parse_counter,
    parse_id,
    parse_key,
    parse_labels,
    parse_name,
)
from orbit.protocol.limits import Limits

T = TypeVar("T")

CODE_LENGTH_MAX: Final = 64
"""The maximum length of an error code, a decision or a node's name."""


class Presence(Enum):
    """Whether an event of a given type has a member."""

    REQUIRED = "is required"
    OPTIONAL = "may be present"
    ABSENT = "must be absent"


class Rule(NamedTuple):
    """The rules for one type of event."""

    state: str
    error_code: Presence
    result: Presence


RULES: Final[Mapping[str, Rule]] = MappingProxyType(
    {
        "task.submitted": Rule("WAITING", Presence.ABSENT, Presence.ABSENT),
        "task.leased": Rule("LEASED", Presence.ABSENT, Presence.ABSENT),
        "task.started": Rule("RUNNING", Presence.ABSENT, Presence.ABSENT),
        "task.requeued": Rule("WAITING", Presence.OPTIONAL, Presence.ABSENT),
        "task.succeeded": Rule("SUCCEEDED", Presence.ABSENT, Presence.OPTIONAL),
        "task.failed": Rule("FAILED", Presence.REQUIRED, Presence.OPTIONAL),
        "task.cancelled": Rule("CANCELLED", Presence.OPTIONAL, Presence.OPTIONAL),
        "task.needs_review": Rule("NEEDS_REVIEW", Presence.REQUIRED, Presence.ABSENT),
    }
)
"""All types of events, with the state of the task and the members that depend on the type."""

EVENT_TYPES: Final = frozenset(RULES)
RESULT_EVENT_TYPES: Final = frozenset({"task.succeeded", "task.failed", "task.cancelled", "task.needs_review"})
"""The result events: those of tasks that have ended or need review. A receiver can only subscribe to these."""

STATE_OF: Final[Mapping[str, str]] = MappingProxyType({name: rule.state for name, rule in RULES.items()})

_REQUIRED: Final = ("event_id", "event_type", "queue_id", "task_id", "task_version", "state", "occurred_at")


@dataclass(frozen=True, slots=True, repr=False, kw_only=True)
class Event:
    """One checked event.

    `text` is the canonical text of the whole event, and `sha256` the hexadecimal digest of its UTF-8 bytes. `result` is
    the canonical text of this member. The members from `decision` to `node` describe how the task continues. `node` is
    the node that detected the change, if it did not come from a report. The repr does not contain `text` or `result`.

    `key` is the producer's operation key, and `labels` are those of the submission. A manual retry keeps both, and has
    the id of the task that it repeats in `retry_of`. These and `handler` are empty in some stored events.
    If the repeated task was a retry too, a result has the id of the task that began these retries in `first_task_id`.
    In a result, `outbox_row` names the row of a receiver's outbox that has made the task.
    """

    event_id: str
    event_type: str
    queue_id: str
    task_id: str
    task_version: int
    state: str
    occurred_at: datetime
    result: str | None
    error_code: str | None
    attempt_id: str | None
    decision: str | None
    delay_ms: int | None = None
    next_available_at: datetime | None = None
    attempt_count: int | None = None
    max_attempts: int | None = None
    node: str | None = None
    key: str | None = None
    handler: str | None = None
    retry_of: str | None = None
    first_task_id: str | None = None
    outbox_row: str | None = None
    labels: Mapping[str, str] = field(default_factory=dict, hash=False)
    effect_uncertain: bool
    text: str
    sha256: str

    @classmethod
    def parse(cls, data: bytes | Value, *, limits: Limits | None = None) -> Self:
        """Check an event, given as bytes or as a parsed JSON object. The object is not changed.

        Raise InvalidJSON if it is not strict JSON or too large, and InvalidValue for everything else.
        """
        limits = limits or Limits()
        if isinstance(data, bytes):
            data = strict.parse(data, max_bytes=limits.event_bytes, max_depth=limits.json_depth)
        if not isinstance(data, dict):
            raise InvalidValue("event", "must be an object")
        if data.get("effect_uncertain") is False or data.get("error_code") == "":
            data = {name: value for name, value in data.items() if not _says_nothing(name, value)}
        for name in _REQUIRED:
            if name not in data:
                raise InvalidValue(f"event.{name}", "is required")
        rule = _rule(data)
        occurred_at, said = parse_any_time(data["occurred_at"], "event.occurred_at")
        members = {**data, "occurred_at": said}
        next_available_at: datetime | None = None
        if "next_available_at" in data:
            next_available_at, said = parse_any_time(data["next_available_at"], "event.next_available_at")
            members["next_available_at"] = said
        result: bytes | None = None
        if "result" in data:
            result = _result(data["result"], limits)
            members["result"] = Number(result)  # inserted as text, so that a large result is only written once
        text = strict.canonical(members)
        # This can only happen if the event was given as an object, because canonical text is never longer than received
        # text.
        if len(text) > limits.event_bytes:
            raise InvalidValue("event", f"is larger than {limits.event_bytes} bytes")
        if strict.nests_deeper(text, limits.json_depth):
            raise InvalidValue("event", f"nests more than {limits.json_depth} levels deep")
        return cls(
            event_id=parse_id(data["event_id"], "event.event_id"),
            event_type=str(data["event_type"]),
            queue_id=parse_id(data["queue_id"], "event.queue_id"),
            task_id=parse_id(data["task_id"], "event.task_id"),
            task_version=parse_counter(data["task_version"], "event.task_version"),
            state=rule.state,
            occurred_at=occurred_at,
            result=None if result is None else result.decode(),
            error_code=_code(data, "error_code"),
            attempt_id=parse_id(data["attempt_id"], "event.attempt_id") if "attempt_id" in data else None,
            decision=_code(data, "decision"),
            delay_ms=_count(data, "delay_ms", 1),
            next_available_at=next_available_at,
            attempt_count=_count(data, "attempt_count", 0),
            max_attempts=_count(data, "max_attempts", 1),
            node=_code(data, "node"),
            key=_added(data, "key", parse_key),
            handler=_added(data, "handler", lambda value, path: parse_name(value, path, max_length=128)),
            retry_of=_added(data, "retry_of", parse_id),
            first_task_id=_added(data, "first_task_id", parse_id),
            outbox_row=_added(data, "outbox_row", parse_key),
            labels=_added(data, "labels", parse_labels) or {},
            effect_uncertain=read_flag(data.get("effect_uncertain", False), "event.effect_uncertain"),
            text=text.decode(),
            sha256=hashlib.sha256(text).hexdigest(),
        )

    @overload
    def result_as(self, kind: type[T]) -> T: ...
    @overload
    def result_as(self, kind: object) -> Any: ...
    def result_as(self, kind: Any) -> Any:
        """Decode the result into a dataclass, a Pydantic model, `dict`, or any other type that msgspec supports.

        Numbers are exact: a fraction becomes a Decimal unless the type asks for a float. In a payload, such a Decimal
        is a number again. No result is None, which `kind` has to allow.

        Raises msgspec.ValidationError, a ValueError that names the part that does not fit.
        """
        return Decoder(kind, exact=True).decode(self.result or "null")

    def __repr__(self) -> str:
        return (
            f"Event(event_id={self.event_id!r}, event_type={self.event_type!r}, queue_id={self.queue_id!r},"
            f" task_id={self.task_id!r}, task_version={self.task_version}, state={self.state!r})"
        )


def _added(data: dict[str, Value], name: str, parse: Callable[[object, str], T]) -> T | None:
    """Read a member that a release stored as unknown, with any value. In another form it stays in the text only."""
    try:
        return parse(data[name], f"event.{name}") if name in data else None
    except InvalidValue:
        return None


def _rule(data: dict[str, Value]) -> Rule:
    """Check the type, the state and the members that depend on the type. Return the rule."""
    event_type = data["event_type"]
    rule = RULES.get(event_type) if isinstance(event_type, str) else None
    if rule is None:
        raise InvalidValue("event.event_type", "is not an event type")
    if data["state"] != rule.state:
        raise InvalidValue("event.state", "does not belong to the event type")
    for name, presence in (("error_code", rule.error_code), ("result", rule.result)):
        if (presence is Presence.REQUIRED and name not in data) or (presence is Presence.ABSENT and name in data):
            raise InvalidValue(f"event.{name}", f"{presence.value} with this event type")
    return rule


def _result(value: Value, limits: Limits) -> bytes:
    if value is None:
        raise InvalidValue("event.result", "must not be null")
    text = strict.canonical(value)
    if len(text) > limits.result_bytes:
        raise InvalidValue("event.result", f"is larger than {limits.result_bytes} bytes")
    return text


def _code(data: dict[str, Value], name: str) -> str | None:
    if name not in data:
        return None
    return parse_name(data[name], f"event.{name}", max_length=CODE_LENGTH_MAX)


def _count(data: dict[str, Value], name: str, minimum: int) -> int | None:
    return as_int(data[name], f"event.{name}", minimum, COUNT_MAX) if name in data else None


def _says_nothing(name: str, value: Value) -> bool:
    """Return whether a member has the same meaning as its absence.

    This is a false `effect_uncertain`, which senders omit, or an empty error code. Such members are removed from the
    text. Otherwise, the same event could have two digests and conflict with itself.
    """
    return (name == "effect_uncertain" and value is False) or (name == "error_code" and value == "")
