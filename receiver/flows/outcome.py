"""The format in which the *outcome* of a Celery task travels inside its result. No I/O, and no import of Celery.

The outcome is all that Celery would write when the task finishes: states for the result backend, the next tasks of its
canvas, and reports to chords. The worker only collects it, and puts it into the field `end` of the result. The
transaction that stores the result writes it; see `commit_hook`. Until then, none of it has happened. Its tasks already
have their idempotency keys, so a replay writes the same tasks, whatever code it runs.

A result with an outcome begins with the marker of `orbit.protocol.marker`, and has its END_TAG. A receiver refuses a
marked result whose format or fields it does not know, so it never acknowledges an outcome that it cannot write. Stored
results have this format, so it may only get further fields.
"""

from __future__ import annotations

import dataclasses
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
from msgspec import Meta, Raw, Struct, field

from orbit.protocol import marker
from receiver.encryption.cipher import decrypt

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.protocol.events.event import Event

Id = Annotated[str, Meta(pattern=r"\A[ -~]{1,128}\Z")]
Count = Annotated[int, Meta(ge=0, lt=2**31)]
Seconds = Annotated[int, Meta(gt=-(2**33), lt=2**33)]


class _StrictStruct(Struct, omit_defaults=True, forbid_unknown_fields=True):
    pass


class BackendState(_StrictStruct):
    """A row of the result backend. It is visible for `expires_s`; with 0, only its chord reads it.

    A state is `secondhand` unless it comes from that task's own run.
    """

    id: Id
    state: Id
    content: str
    expires_s: Seconds
    secondhand: bool = False


class MemberReport(_StrictStruct):
    """Says that a task of a chord's header has finished.

    `chord` is the id of the header's group, and `position` is the task's index in it.
    """

    chord: Id
    id: Id
    succeeded: bool
    position: Count | None = None
    secondhand: bool = False


class OutboxStep(_StrictStruct):
    """A task to send, as a row of the outbox."""

    key: Id
    handler: Id
    request: str
    sha256: Annotated[str, Meta(max_length=64)]
    head_start_s: Seconds
    trace: Annotated[str, Meta(max_length=568)] | None = None
    reason: Annotated[str, Meta(max_length=500)] | None = None


class NewChord(_StrictStruct):
    """A chord that the task has sent. Its `step` stays blocked until the `size` tasks of its header have finished."""

    id: Id
    step: OutboxStep
    size: Count | None = None


class TaskOutcome(_StrictStruct):
    """All that is written with one result.

    `closed` names the chords whose bodies are among the steps, and which so no longer need their headers' values. If
    one task id gets several states, the time `at` says which is the latest. It defaults to the time of the result that
    carries the outcome. An internal task that reports another task's earlier result sets it to the time of that result.
    """

    states: list[BackendState] = field(default_factory=list)
    members: list[MemberReport] = field(default_factory=list)
    steps: list[OutboxStep] = field(default_factory=list)
    chords: list[NewChord] = field(default_factory=list)
    closed: list[Id] = field(default_factory=list)
    at: datetime | None = None


class ResultWithOutcome(Struct):
    """A decoded result. `value` is what the result would be without the outcome in `end`.

    A task is `continued` if it has neither succeeded nor failed, as after a retry, although Orbit calls it a success.
    An encrypted task has the ciphertext of its value, or of the details of its failure, in `encrypted`.
    """

    end: TaskOutcome
    value: Raw = Raw()
    continued: bool = False
    encrypted: str | None = None


_decode: Final = msgspec.json.Decoder(ResultWithOutcome).decode


def step_from_row(row: Mapping[str, Any]) -> OutboxStep:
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
    """Return the worker's result. A failure's details stay at its top level, where Orbit's dashboard reads them."""
    return marker.build(task_id, marker.END_TAG) | {"end": msgspec.to_builtins(outcome), **fields}


def has_outcome(event: Event) -> bool:
    return marker.tag_of(event.task_id, event.result) == marker.END_TAG


def parse_result(event: Event) -> ResultWithOutcome:
    """Read a result that `has_outcome`. Raises msgspec.ValidationError for one that this release cannot write."""
    return _decode(event.result or "")


def has_only_states(result: str) -> bool:
    """Whether a marked result has an outcome that writes nothing but rows of the result backend."""
    try:
        outcome = _decode(result).end
    except msgspec.ValidationError:
        # The other kind of marked result: that of an `exactly_once` task, whose function has yet to run.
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
    details = {name: value for name, value in fields.items() if name not in {marker.KEY, "end"}}
    return dataclasses.replace(event, result=msgspec.json.encode(details).decode() if details else None)
