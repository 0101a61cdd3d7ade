"""Decide which rows of old tasks can be deleted together, so that the remaining rows stay consistent. No I/O.

`receiver verify` compares the inbox with the views, so at every moment, a view must have its last event and the right
count of applied events. An older event is therefore deleted first, and if it was applied, the count is reduced by one.
The last event is deleted together with the view.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
    from datetime import datetime

BATCH_SIZE: Final = 100
BATCH_BYTES: Final = 1024 * 1024
"""An item that is larger than this gets its own transaction."""

T = TypeVar("T")


class Cutoffs(NamedTuple):
    """Retention deletes what has not changed since these times.

    They are by the clock of the receiver's database. `failed` applies to tasks that have failed or need a review, and
    `finished` to all others.
    """

    finished: datetime
    failed: datetime

    def is_due(self, state: str, updated_at: datetime) -> bool:
        """Whether a task whose view has this state and time can be deleted, once Orbit has deleted it.

        A task that still waits for a review is safe, because Orbit keeps it.
        """
        return updated_at < (self.failed if state in {"FAILED", "NEEDS_REVIEW"} else self.finished)


class OldEvent(NamedTuple):
    event_id: str
    task_id: str
    applied: bool


class OldView(NamedTuple):
    """The view of a task. `old` is true if it has not changed since the cutoff."""

    last_event_id: str
    applied_events: int
    old: bool


class Removal(NamedTuple):
    """The ids of the events and the task ids of the views to delete, and the new counts of the views that stay."""

    events: list[str]
    views: list[str]
    counts: dict[str, int]


def split_into_batches(sizes: Iterable[tuple[T, int]]) -> Iterator[list[T]]:
    """Split pairs of an item and its size in bytes into lists of items, one list for each transaction."""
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
    """Return the tasks in their given order, except that each retry comes after the tasks that it repeats.

    An original is in the result even if it is not in `task_ids`.
    """
    ordered: dict[str, None] = {}
    for task_id in task_ids:
        ancestry = [task_id]
        while (original := retry_of.get(ancestry[-1])) and original not in ordered and original not in ancestry:
            ancestry.append(original)
        ordered |= dict.fromkeys(reversed(ancestry))
    return list(ordered)


def with_their_retries(staying: Collection[str], task_ids: Sequence[str], retry_of: Mapping[str, str]) -> set[str]:
    """Add the retries of the tasks that stay, so that no retry is deleted before its original.

    `task_ids` must be in the order of `sort_originals_first`.
    """
    with_retries = set(staying)
    for task_id in task_ids:
        if retry_of.get(task_id) in with_retries:
            with_retries.add(task_id)
    return with_retries


def plan_removal(events: Iterable[OldEvent], views: Mapping[str, OldView]) -> Removal:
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
        # A count of 1 means that only the last event is left. With more, the view must stay for its other events.
        if removal.counts.get(event.task_id, views[event.task_id].applied_events) == 1:
            removal.counts.pop(event.task_id, None)
            removal.events.append(event.event_id)
            removal.views.append(event.task_id)
    return removal
