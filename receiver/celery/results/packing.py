"""Make a Celery task's outcome fit into the size limit of the result that a worker reports to Orbit.

There are two remedies for an outcome that is too large:

- Large states and messages are written to MySQL beforehand, and the outcome only refers to them. Those rows have no
  effect until the outcome commits.
- If that is not enough, as for a chord of thousands of tasks, the outcome is split into parts. Each part is sent in a
  carrier.

So the transaction that stores a result never has more to write than a result can hold.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.protocol.keys import random_key
from orbit.protocol.limits import KIB, Limits
from receiver.celery.messages.conversion import build_any_worker_announcement
from receiver.celery.sending import writing
from receiver.flows.outcome import BackendState, MemberReport, NewChord, OutboxStep, TaskOutcome, step_from_row
from receiver.flows.records.joins import chords
from receiver.flows.records.results import rows as results

if TYPE_CHECKING:
    from receiver.celery.messages.conversion import Submission
    from receiver.celery.sending.collecting import OutboxRows, OutcomeCollector
    from receiver.outbox.records.inserts import CompanionWrite

CARRIED: Final = "CARRIED"
"""Marks a carrier task, whose message has the field `"end": {"state": CARRIED, "part": ...}`."""

AVAILABLE_BYTES: Final = Limits().result_bytes - 32 * KIB
"""The bytes for an outcome and the task's value. The rest of a result is reserved for the prefix that marks it as
having an outcome, and for the details of a failure.
"""
_MAX_INLINE_PAYLOAD_BYTES: Final = AVAILABLE_BYTES // 4
"""If the outcome does not fit as it is, a message above this size is written beforehand. The limit is low enough for
any other message to fit into one part, although JSON escaping can double its size there.
"""
_MAX_INLINE_CONTENT_BYTES: Final = 4 * KIB
_CARRIER_BYTES: Final = 4 * KIB
"""An upper bound for the size of a carrier task's outbox row."""


class PackedOutcome(NamedTuple):
    """The outcome to attach to the result (`end`), and the SQL statements that must commit `before` that result.

    Each inner list of `before` is one transaction.
    """

    end: TaskOutcome
    before: list[list[CompanionWrite]]


def encoded_size(part: object) -> int:
    return len(msgspec.json.encode(part))


def pack(collector: OutcomeCollector, headers: Mapping[str, Any], max_bytes: int) -> PackedOutcome:
    """Return the collected outcome in at most `max_bytes`, if that is possible. `headers` are those of its task."""
    # Adding up the raw sizes is a cheap way to skip encoding an outcome that is certainly too large.
    raw_size = sum(len(state.content) for state in collector.states.values())
    raw_size += sum(len(sent.task.payload) for sent in collector.sent)
    if raw_size <= max_bytes:
        unchanged = _build_outcome(collector)
        if encoded_size(unchanged.end) <= max_bytes:
            return unchanged
    outcome, prior_writes = _build_outcome(
        collector,
        max_content_bytes=min(_MAX_INLINE_CONTENT_BYTES, max_bytes // 8),
        max_payload_bytes=_MAX_INLINE_PAYLOAD_BYTES,
    )
    own_id = results.stored_id(collector.celery_id)
    # The rows that send the carriers are steps of the outcome. If they are still too many, they move into carriers too.
    while encoded_size(outcome) > max_bytes:
        smaller, carriers = _move_into_carriers(outcome, own_id, headers, max_bytes)
        if encoded_size(smaller) >= encoded_size(outcome):
            break  # the carriers are no smaller than what they carry
        prior_writes += [writes for _, writes in carriers]
        outcome = smaller
    return PackedOutcome(outcome, prior_writes)


def _move_into_carriers(
    outcome: TaskOutcome, own_id: str, headers: Mapping[str, Any], max_bytes: int
) -> tuple[TaskOutcome, list[OutboxRows]]:
    staying = TaskOutcome(
        states=[state for state in outcome.states if state.id == own_id],
        members=[member for member in outcome.members if member.id == own_id],
        closed=outcome.closed,
        at=outcome.at,
    )
    # A new chord must be written before the steps that are its members are sent. A member that finished first would
    # report to an unknown chord, which would look like a lost one. So new chords stay in the task's own outcome if they
    # fit. Otherwise, they move ahead of the steps, and the carriers run one after the other to keep that order.
    has_room_for_chords = encoded_size(staying) + encoded_size(outcome.chords) + _CARRIER_BYTES <= max_bytes
    staying.chords = outcome.chords if has_room_for_chords else []
    moving = [
        *(state for state in outcome.states if state.id != own_id),
        *(member for member in outcome.members if member.id != own_id),
        *([] if has_room_for_chords else outcome.chords),
        *outcome.steps,
    ]
    parts = list(_split_into_parts(moving, outcome))
    if has_room_for_chords or not outcome.chords:
        carriers = [writing.build_rows(make_carrier_task(part, headers), by_reference=True) for part in parts]
        sent_first = carriers
    else:
        carriers = _chain_carriers(parts, headers)
        sent_first = carriers[:1]
    staying.steps = [step_from_row(row) for row, _ in sent_first]
    return staying, carriers


def _build_outcome(
    collector: OutcomeCollector, *, max_content_bytes: int = results.PIECE_BYTES, max_payload_bytes: float = math.inf
) -> PackedOutcome:
    outcome = TaskOutcome(members=list(collector.members), closed=list(collector.closed), at=collector.at)
    prior_writes: list[list[CompanionWrite]] = []
    for state in collector.states.values():
        content = state.content
        if len(content) > max_content_bytes:
            content, pieces = results.split_into_pieces(state.id, content)
            prior_writes += [[piece] for piece in pieces]
        outcome.states.append(msgspec.structs.replace(state, content=content))
    for sent in collector.sent:
        is_too_long = len(sent.task.payload) > max_payload_bytes
        row, writes = writing.build_rows(sent.task, by_reference=True) if is_too_long else sent.rows
        prior_writes += [writes] if writes else []
        if sent.chord is None:
            outcome.steps.append(step_from_row(row))
        else:
            outcome.chords.append(NewChord(sent.chord, step_from_row(chords.as_blocked_row(row)), sent.size))
    return PackedOutcome(outcome, prior_writes)


def _chain_carriers(parts: list[TaskOutcome], headers: Mapping[str, Any]) -> list[OutboxRows]:
    """Return the outbox rows of carrier tasks for these parts, each of which sends the next."""
    carriers: list[OutboxRows] = []
    for part in reversed(parts):
        part.steps += [step_from_row(row) for row, _ in carriers[:1]]
        carriers.insert(0, writing.build_rows(make_carrier_task(part, headers), by_reference=True))
    return carriers


def _split_into_parts(items: list[Any], outcome: TaskOutcome) -> Iterator[TaskOutcome]:
    part, size = TaskOutcome(at=outcome.at), 0
    for item in items:
        if size and size + encoded_size(item) > AVAILABLE_BYTES:
            yield part
            part, size = TaskOutcome(at=outcome.at), 0
        list_by_type: dict[type, list[Any]] = {
            BackendState: part.states,
            MemberReport: part.members,
            NewChord: part.chords,
            OutboxStep: part.steps,
        }
        list_by_type[type(item)].append(item)
        size += encoded_size(item) + 1
    yield part


def make_carrier_task(part: TaskOutcome, headers: Mapping[str, Any]) -> Submission:
    """Return the carrier task for a part of an outcome."""
    message_fields = {"headers": {name: headers[name] for name in ("task", "id")}}
    return build_any_worker_announcement(
        message_fields, {"state": CARRIED, "part": msgspec.to_builtins(part)}, random_key()
    )


def unpack_carried_part(end: Mapping[str, Any]) -> TaskOutcome:
    return msgspec.convert(end["part"], TaskOutcome)
