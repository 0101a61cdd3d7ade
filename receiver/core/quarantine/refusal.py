"""Describe an event that the receiver has refused, for its row in the quarantine. No I/O.

An event's *canonical text* is its JSON in the normal form from which its digest is computed.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Self

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_id, parse_key
from receiver.core.inbox.outcome import EventConflict, HandlerFailed, Outcome
from receiver.core.quarantine.failure import Failure, describe_failure
from receiver.core.records.hand_backs import CELERY_BODIES, handed_back_versions
from receiver.core.records.old_requests import MAX_DETAIL

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event

QUARANTINED_OUTCOMES: Final = frozenset(
    {Outcome.EVENT_CONFLICT, Outcome.VERSION_CONFLICT, Outcome.INVALID, Outcome.HANDLER_FAILED}
)
"""An unavailable database is no refusal."""

DISCARDED: Final = "discarded"
"""The value of `--cause` for a delivery that is discarded in the quarantine, but not yet in Orbit."""

GIVEN_UP_SUFFIX: Final = "the task has given up"
"""How `detail` ends if the body of an `exactly_once` task has failed and will not be retried.

Stored rows have this text, so it must not change.
"""

_IDENTIFIER_PARSERS: Final = {"event_id": parse_id, "task_id": parse_id, "key": parse_key, "handler": parse_key}


@dataclass(frozen=True, slots=True)
class UnparsedEvent:
    """Stands in for an event that is not valid, and so cannot be parsed. `text` is its canonical text."""

    text: str = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RefusedEvent:
    """A refused event. `text` is the canonical text of the event as it arrived.

    After an event conflict, `recorded_sha256` is the digest of the stored event with the same id.

    `failure` describes the handler's exception. If the body of a Celery task has raised it, `message` has its text for
    the quarantine's own row, where lists read it. Both can contain the user's data, so they are never logged.
    """

    delivery_id: str
    reason: Outcome
    detail: str
    text: str = field(repr=False)
    sha256: str
    event_id: str | None
    task_id: str | None
    recorded_sha256: str | None = None
    key: str | None = None
    handler: str | None = None
    message: str | None = field(default=None, repr=False)
    failure: Failure | None = field(default=None, repr=False)
    is_unknown_type: bool = False

    @classmethod
    def from_error(cls, delivery_id: str, event: Event | UnparsedEvent, reason: Outcome, error: Exception) -> Self:
        failure = message = None
        if isinstance(event, UnparsedEvent):
            text, sha256 = event.text, hashlib.sha256(event.text.encode()).hexdigest()
            event_id, task_id, key, handler = read_identifiers(text)
        else:
            text, sha256 = event.text, event.sha256
            event_id, task_id, key, handler = event.event_id, event.task_id, event.key, event.handler
            if isinstance(error, HandlerFailed) and error.error is not None:
                failure = describe_failure(event, error.error, has_decrypted=error.has_decrypted)
                # With `unknown_type`, this process has no function for the task, so the exception is ours.
                if handed_back_versions(event) in CELERY_BODIES and not error.unknown_type:
                    message = failure.message or None
        return cls(
            delivery_id=delivery_id,
            reason=reason,
            detail=explain_refusal(error),
            text=text,
            sha256=sha256,
            event_id=event_id,
            task_id=task_id,
            recorded_sha256=error.recorded_sha256 if isinstance(error, EventConflict) else None,
            key=key,
            handler=handler,
            message=message,
            failure=failure,
            is_unknown_type=isinstance(error, HandlerFailed) and error.unknown_type,
        )

    @property
    def characters(self) -> int:
        """The size of the texts that can be large."""
        return len(self.text) + (len(self.failure.message) + len(self.failure.traceback) if self.failure else 0)

    @property
    def stored_detail(self) -> str:
        """The text for the column `detail`. The message follows the first line, as far as there is room."""
        first_line = self.detail.replace("\n", " ")
        return (f"{first_line}\n{self.message}" if self.message else first_line)[:MAX_DETAIL]


def split_detail(stored: str) -> tuple[str, str | None]:
    """Return the first line of the column `detail`, and the exception's message."""
    detail, _, message = stored.partition("\n")
    return detail, message or None


def delivery_cause(reason: Outcome, detail: str) -> str:
    """Return the cause of a refusal in the form that Orbit records for a delivery; see `receiver.core.inbox.cause`.

    In `detail`, the signature can be followed by ": " and an explanation, which is left out.
    """
    if reason is not Outcome.HANDLER_FAILED:
        return reason.value
    # A row that was added later has Orbit's whole cause as `detail`, which already begins with the outcome.
    signature = detail.removeprefix(f"{reason}: ")
    return f"{reason}: {signature.partition(': ')[0]}"


def explain_refusal(error: Exception) -> str:
    """Return a readable reason for the refusal. It omits the digests of a conflict, which have their own fields."""
    if isinstance(error, EventConflict):
        return "the inbox has another event with this id"
    return (error.cause if isinstance(error, HandlerFailed) else str(error))[:MAX_DETAIL]


def differing_members(first_text: str, second_text: str) -> list[str]:
    first, second = _decode_members(first_text), _decode_members(second_text)
    return sorted(name for name in first.keys() | second.keys() if first.get(name) != second.get(name))


def read_identifiers(text: str) -> list[str | None]:
    """Return the event id, task id, key and handler in an event's JSON. Each is None if it is missing or invalid."""
    identifiers: dict[str, str | None] = dict.fromkeys(_IDENTIFIER_PARSERS)
    with suppress(msgspec.DecodeError):
        for name, raw in _decode_members(text).items():
            with suppress(InvalidValue, msgspec.DecodeError):
                if name in _IDENTIFIER_PARSERS:
                    identifiers[name] = _IDENTIFIER_PARSERS[name](msgspec.json.decode(raw), name)
    return list(identifiers.values())


def _decode_members(text: str) -> dict[str, msgspec.Raw]:
    return msgspec.json.decode(text, type=dict[str, msgspec.Raw])
