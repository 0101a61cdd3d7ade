"""Decide which rows of old tasks can go together, so that the others still fit each other. No I/O.

`receiver verify` compares each view with its events and counts them. So at every moment, a view must have its last
event and the right count. An older event goes first, and the view then counts one less. The last event goes together
with the view.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
    from datetime import datetime

BATCH_SIZE: Final = 100
BATCH_BYTES: Final = 1024 * 1024
"""A transaction prunes at most BATCH things and BATCH_BYTES of text. A larger one gets a transaction of its own."""

T = TypeVar("T")


class Cutoffs(NamedTuple):
    """Retention removes what has not changed since these times, by the clock of the receiver's database."""

    finished: datetime
    failed: datetime

    def is_due(self, state: str, updated_at: datetime) -> bool:
        """Return whether the task of such a view can go once Orbit has removed it. Orbit keeps an open review."""
        return updated_at < (self.failed if state in {"FAILED", "NEEDS_REVIEW"} else self.finished)


class OldEvent(NamedTuple):
    """An event that was stored long enough ago."""

    event_id: str
    task_id: str
    applied: bool


class OldView(NamedTuple):
    """The view of a task. `old` tells whether it has not changed for long enough."""

    last_event_id: str
    applied_events: int
    old: bool


class Removal(NamedTuple):
    """The rows to delete, and the new counts of views that stay."""

    events: list[str]
    views: list[str]
    counts: dict[str, int]


def split_into_batches(sizes: Iterable[tuple[T, int]]) -> Iterator[list[T]]:
    """Divide things, each given with its size, into the lists for one transaction each."""
    batch: list[T] = []
    batch_bytes = 0
    for item, item_bytes in sizes:
        if batch and (len(batch) == BATCH_SIZE or batch_bytes + item_bytes > BATCH_BYTES):
            yield batch
            batch, batch_bytes = [], 0
        batch.append(item)
        batch_bytes += item_bytes
    if batch:
        yield batch


def sort_originals_first(task_ids: Iterable[str], retry_of: Mapping[str, str]) -> list[str]:
    """Return the tasks in their order, but each after those that it repeats, directly or not."""
    ordered: dict[str, None] = {}
    for task_id in task_ids:
        ancestry = [task_id]
        while (original := retry_of.get(ancestry[-1])) and original not in ordered and original not in ancestry:
            ancestry.append(original)
        ordered |= dict.fromkeys(reversed(ancestry))
    return list(ordered)


def with_their_retries(staying: Collection[str], task_ids: Sequence[str], retry_of: Mapping[str, str]) -> set[str]:
    """Add the retries of the tasks that stay, so that none outlasts its retry. `task_ids` are `sort_originals_first`."""
    with_retries = set(staying)
    for task_id in task_ids:
        if retry_of.get(task_id) in with_retries:
            with_retries.add(task_id)
    return with_retries


def plan_removal(events: Iterable[OldEvent], views: Mapping[str, OldView]) -> Removal:
    """Return which of these old events and their views can be deleted now. `views` has the views by task id."""
    removal = Removal([], [], {})
    last_events: list[OldEvent] = []
    for event in events:
        view = views.get(event.task_id)
        if view is None:
            # Without a view, a stale event can go. An applied event without a view is damage, and stays so that
            # `verify` finds it.
            if not event.applied:
                removal.events.append(event.event_id)
        elif view.old and view.last_event_id == event.event_id:
            last_events.append(event)
        elif view.old:
            removal.events.append(event.event_id)
            if event.applied:
                removal.counts[event.task_id] = removal.counts.get(event.task_id, view.applied_events) - 1
    for event in last_events:
        if removal.counts.get(event.task_id, views[event.task_id].applied_events) == 1:
            removal.counts.pop(event.task_id, None)
            removal.events.append(event.event_id)
            removal.views.append(event.task_id)
    return removal
