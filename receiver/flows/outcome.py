"""What follows from a task's end, as data in the task's result. No I/O, and no Celery.

The worker collects it, and the transaction that stores the result writes it; see `conclusion`. Until then, none of it
has happened. It has all its keys, so a replay writes the same tasks, whatever code it runs.

The result has the mark of `receiver.app.exactly_once`, because every release that knows Celery refuses a marked result
that it has no function for. So a receiver that cannot write an end never acknowledges it. For the same reason, unknown
members are refused. Stored results have this form, so it may only grow.
"""

from __future__ import annotations

import dataclasses
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
from msgspec import Meta, Raw, Struct, field

from receiver.encryption.cipher import decrypt

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.events.event import Event

VERSIONS: Final = "celery-end"
"""What follows the task's id in the mark."""
_MARK: Final = "$exactly_once"

Id = Annotated[str, Meta(pattern=r"\A[ -~]{1,128}\Z")]
Count = Annotated[int, Meta(ge=0, lt=2**31)]
Seconds = Annotated[int, Meta(gt=-(2**33), lt=2**33)]


class _StrictStruct(Struct, omit_defaults=True, forbid_unknown_fields=True):
    pass


class BackendState(_StrictStruct):
    """A row of the result backend. It is visible for `expires_s`; with 0, only its chord reads it.

    A state is `secondhand` unless a run of that task has come to it. Such a state never replaces a success.
    """

    id: Id
    state: Id
    content: str
    expires_s: Seconds
    secondhand: bool = False


class MemberReport(_StrictStruct):
    """The end of a chord's member. `chord` is the id of its group."""

    chord: Id
    id: Id
    succeeded: bool
    position: Count | None = None
    secondhand: bool = False


class OutboxStep(_StrictStruct):
    """A row of the outbox. One with a `reason` is set aside; see `receiver.records.outbox.replayed`."""

    key: Id
    handler: Id
    request: str
    sha256: Annotated[str, Meta(max_length=64)]
    head_start_s: Seconds
    trace: Annotated[str, Meta(max_length=568)] | None = None
    reason: Annotated[str, Meta(max_length=500)] | None = None


class NewChord(_StrictStruct):
    """A chord that begins. Its `step` is blocked until its members have ended."""

    id: Id
    step: OutboxStep
    size: Count | None = None


class TaskOutcome(_StrictStruct):
    """All that follows. `closed` names the chords whose callbacks it sends, which then need their values no more.

    The time orders the states of one id. It is that of the result, unless the end is about an earlier one.
    """

    states: list[BackendState] = field(default_factory=list)
    members: list[MemberReport] = field(default_factory=list)
    steps: list[OutboxStep] = field(default_factory=list)
    chords: list[NewChord] = field(default_factory=list)
    closed: list[Id] = field(default_factory=list)
    at: datetime | None = None


class ResultWithOutcome(Struct):
    """A result with an end. `value` is what the result would be without it.

    A task is `continued` if it has neither succeeded nor failed, although Orbit calls it a success. An encrypted task
    has the ciphertext of its value, or of the details of its failure, in `encrypted`.
    """

    end: TaskOutcome
    value: Raw = Raw()
    continued: bool = False
    encrypted: str | None = None


_decode: Final = msgspec.json.Decoder(ResultWithOutcome).decode


def step_from_row(row: Mapping[str, Any]) -> OutboxStep:
    """Return the step for the values of `by_payload`."""
    return OutboxStep(
        key=str(row["operation_key"]),
        handler=row["handler"],
        request=bytes.fromhex(row["request_hex"]).decode(),
        sha256=row["request_sha256"],
        head_start_s=row["head_start_s"],
        trace=row["trace"],
        reason=row.get("reason"),
    )


def build_result(outcome: TaskOutcome, task_id: str, **fields: object) -> dict[str, object]:
    """Return the worker's result. A failure's details stay its members, because Orbit's pages read them."""
    return {_MARK: f"{task_id} {VERSIONS}", "end": msgspec.to_builtins(outcome), **fields}


def has_outcome(event: Event) -> bool:
    """Whether a worker has put an end into the event's result."""
    return event.result is not None and event.result.startswith(f'{{"{_MARK}":"{event.task_id} {VERSIONS}"')


def parse_result(event: Event) -> ResultWithOutcome:
    """Read a result that `has_outcome`. Raises msgspec.ValidationError for one that this release cannot write."""
    return _decode(event.result or "")


def has_only_states(result: str) -> bool:
    """Whether a marked result has an end from which nothing follows but rows of the result backend."""
    try:
        outcome = _decode(result).end
    except msgspec.ValidationError:  # it hands a payload back
        return False
    return not (outcome.members or outcome.steps or outcome.chords or outcome.closed)


def strip_outcome(event: Event) -> Event:
    """Return an event as a user's function gets it: with the task's own value, or the details of its failure.

    Raises what `decrypt` raises.
    """
    if not has_outcome(event):
        return event
    result = parse_result(event)
    if result.encrypted is not None:
        return dataclasses.replace(event, result=decrypt(result.encrypted).decode())
    if event.state == "SUCCEEDED":
        return dataclasses.replace(event, result=bytes(result.value).decode() or None)
    fields = msgspec.json.decode(event.result or "", type=dict[str, Raw])
    details = {name: value for name, value in fields.items() if name not in {_MARK, "end"}}
    return dataclasses.replace(event, result=msgspec.json.encode(details).decode() if details else None)
