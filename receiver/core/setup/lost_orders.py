"""Decide which results belong to an earlier task than the outbox's row with their key. No I/O.

A restore can lose an order, and a new order then gets its id and its key; see `receiver.outbox.reused_keys`. The
handler would apply the lost order's result to the new one. So that result waits for an operator, like the new task.

The relay's verdict in the row decides. Clocks only choose the results that must wait for that verdict. All could, but a
quick task's result often comes before its row is marked.

A replay can also give an order another id than it had, and so submit a follow-up task with other arguments than Orbit
has under its derived key; see `receiver.flows.derived_tasks`. That task's result waits too. So do the later steps of
its chain, which have the old id as well. Nothing records which tasks those are, but they have derived keys, are younger
than it, and have no rows as long as its result waits.
"""

from __future__ import annotations

from datetime import UTC
from typing import TYPE_CHECKING, Final

from orbit.protocol.json.values import unix_time_of
from receiver.core.inbox.outcome import InvalidEvent, Premature
from receiver.core.records.outbox.replayed import is_unchecked
from receiver.core.records.outbox.states import RowState, is_derived, valid_time

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime

    from orbit.protocol.events.event import Event
    from receiver.core.records.outbox.earlier_tasks import ChangedSpan, DerivedRow, KeyRows

CLOCK_SKEW_S: Final = 2.0
"""If the database's clock is further ahead of Orbit's, the results of quick tasks take a second longer."""

_REUSED: Final = (
    "a new task in the outbox has reused its key, as when a restore has lost an order and a new one gets its id, so"
    " your handler could apply it to the wrong row; check your data, and discard it, or name its id in"
    " `receiver quarantine retry`"
)
_NOT_COMPARED: Final = (
    "the outbox has a newer task with its key, which no receiver has compared with Orbit yet; start a receiver, and"
    " then run `receiver quarantine retry --all`"
)
FOR_OTHER_ARGUMENTS: Final = (
    "a replay has given its task, or possibly an earlier step of its chain, other arguments than Orbit has, so your"
    " handler could apply it to the wrong row; see `receiver status`, or decide about it by its id"
)
_REPLAY_UNFINISHED: Final = (
    "a replay has submitted its task again, and has not compared the arguments yet; run `receiver replay --missing`"
)


def refuse_results_of_lost_orders(events: Iterable[Event], rows: KeyRows) -> dict[str, Exception]:
    """Return the errors of those events that the handler must not get now, by their ids."""
    reused_keys = {row.key for row in rows.without_task if row.is_reused}
    written_at = {row.key: _unix_time(row.written_at) for row in rows.without_task}
    errors: dict[str, Exception] = {}
    for event in events:
        if event.key in rows.set_aside:
            errors[event.event_id] = InvalidEvent(FOR_OTHER_ARGUMENTS)
        elif event.key is not None and is_derived(event.key):
            if error := _judge_derived(event, rows.derived.get(event.key), rows.changed):
                errors[event.event_id] = error
        elif event.key in reused_keys:
            errors[event.event_id] = InvalidEvent(_REUSED)
        elif event.key in written_at and unix_time_of(_first_id(event)) + CLOCK_SKEW_S < written_at[event.key]:
            errors[event.event_id] = Premature(_NOT_COMPARED)
    return errors


def _judge_derived(event: Event, row: DerivedRow | None, changed: ChangedSpan | None) -> Exception | None:
    if row is None:
        return InvalidEvent(FOR_OTHER_ARGUMENTS) if changed and may_follow(_first_id(event), changed) else None
    return Premature(_REPLAY_UNFINISHED) if row.state == RowState.REFUSED and is_unchecked(row.reason) else None


def may_follow(task_id: str, changed: ChangedSpan) -> bool:
    """Whether a task with a derived key and without a row may be a later step of one that was set aside."""
    earliest, latest = unix_time_of(changed.first_task_id), _unix_time(changed.until)
    return earliest - CLOCK_SKEW_S <= unix_time_of(task_id) <= latest + CLOCK_SKEW_S


def _unix_time(value: datetime | str) -> float:
    return valid_time(value).replace(tzinfo=UTC).timestamp()


def _first_id(event: Event) -> str:
    """A manual retry has the key of the task that it repeats."""
    return event.first_task_id or event.retry_of or event.task_id
