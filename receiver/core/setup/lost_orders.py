"""Decide which results belong to an earlier task than the outbox's row with their key. No I/O.

A restore can lose an order, and a new order then gets its id and its key; see `receiver.outbox.reused_keys`. The
handler would apply the lost order's result to the new one. So that result waits for an operator, like the new task.

The relay's verdict in the row decides. Clocks only choose the results that must wait for that verdict. All could, but a
quick task's result often comes before its row is marked.
"""

from __future__ import annotations

from datetime import UTC
from typing import TYPE_CHECKING, Final

from orbit.protocol.json.values import unix_time_of
from receiver.core.inbox.outcome import InvalidEvent, Premature
from receiver.core.records.outbox.states import valid_time

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit.protocol.events.event import Event
    from receiver.core.records.outbox.earlier_tasks import RowWithoutTask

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


def refuse_results_of_lost_orders(events: Iterable[Event], rows: Sequence[RowWithoutTask]) -> dict[str, Exception]:
    """Return the errors of those events that the handler must not get now, by their ids."""
    reused_keys = {row.key for row in rows if row.is_reused}
    written_at = {row.key: valid_time(row.written_at).replace(tzinfo=UTC).timestamp() for row in rows}
    errors: dict[str, Exception] = {}
    for event in events:
        if event.key in reused_keys:
            errors[event.event_id] = InvalidEvent(_REUSED)
        elif event.key in written_at and _submitted_at(event) + CLOCK_SKEW_S < written_at[event.key]:
            errors[event.event_id] = Premature(_NOT_COMPARED)
    return errors


def _submitted_at(event: Event) -> float:
    """A manual retry has the key of the task that it repeats."""
    return unix_time_of(event.first_task_id or event.retry_of or event.task_id)
