"""Lock and delete the events and views of old tasks, in the caller's transaction."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_any_time
from receiver.core.records import event_sql, quarantine, view_sql
from receiver.core.records.outbox import successors
from receiver.core.retention.removal import OldEvent, OldView, Removal, plan_removal

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from receiver.core.records.access import RowReader


class _EventFields(msgspec.Struct):
    task_id: str
    occurred_at: str
    key: str | None = None
    labels: dict[str, str] | None = None


_event_decoder: Final = msgspec.json.Decoder(_EventFields)


class EventInfo(NamedTuple):
    """What pruning knows about a stored event.

    `resubmitted_key` is the key of an earlier task whose hand-back was submitted again as this task.
    `size` counts all bytes that are deleted with the event: its own, those of its view, and those of its copies in the
    quarantine.
    """

    event_id: str
    task_id: str
    key: str | None
    retry_of: str | None
    resubmitted_key: str | None
    size: int

    @property
    def keys(self) -> set[str]:
        """The keys whose rows in the outbox can name the event's task."""
        return {key for key in (self.key, self.resubmitted_key) if key}


class LockedRemoval(NamedTuple):
    """The locked rows that can be deleted.

    `newest` is the `occurred_at` of the newest event among them. `keys` are the keys of the tasks whose views are among
    them.
    """

    removal: Removal
    newest: datetime | None
    keys: list[str]
    task_of_event: dict[str, str]

    def without(self, task_ids: Collection[str]) -> Removal:
        """Return the rows that can be deleted if these tasks stay."""
        return Removal(
            events=[event_id for event_id in self.removal.events if self.task_of_event[event_id] not in task_ids],
            views=[task_id for task_id in self.removal.views if task_id not in task_ids],
            counts={task_id: count for task_id, count in self.removal.counts.items() if task_id not in task_ids},
        )


async def describe_events(rows: RowReader, event_ids: list[str]) -> list[EventInfo]:
    """Describe those of these events that are stored. Raises NotCommitted. Safe to cancel."""
    events = [
        EventInfo(event_id, task_id.decode(errors="replace"), *rest)
        for event_id, task_id, *rest in await rows.fetch(event_sql.DESCRIBE, event_ids=event_ids)
    ]
    # A view's size counts for its last event.
    related_sizes = await rows.fetch(view_sql.SIZES, task_ids=[event.task_id for event in events])
    related_sizes += await rows.fetch(quarantine.SIZES_BY_EVENT, event_ids=event_ids)
    related_bytes: Counter[str] = Counter()
    for event_id, size in related_sizes:
        related_bytes[event_id] += size or 0
    return [event._replace(size=event.size + related_bytes[event.event_id]) for event in events]


async def lock_removable(
    tx: Transaction, scope: Mapping[str, str], event_ids: list[str], before: datetime
) -> LockedRemoval:
    """Lock these events and their views, and find those of tasks that have not changed since `before`.

    A task stays while the quarantine has an open entry about it, because an operator must compare the refused event
    with the stored ones. It also stays until the next pass if another transaction has locked its rows.
    """
    refused = await tx.fetch(quarantine.OPEN_IDS, scope)
    contested: set[str | None] = set()  # the ids of both events and tasks
    for row in refused:
        entry = quarantine.QuarantinedIds(*row)
        contested.update((entry.event_id, entry.task_id, entry.recorded_event_id))
    events = []
    occurred_at_of: dict[str, datetime] = {}
    keys_of_task: dict[str, tuple[str | None, ...]] = {}
    for event_id, text, applied in await tx.fetch(event_sql.LOCK, {**scope, "event_ids": event_ids}):
        try:
            fields = _event_decoder.decode(text)
            occurred_at_of[event_id], _ = parse_any_time(fields.occurred_at, "occurred_at")
        except (msgspec.MsgspecError, InvalidValue):
            continue  # no receiver writes such a row, so it is damaged, and is not deleted
        if contested.isdisjoint({event_id, fields.task_id}):
            events.append(OldEvent(event_id, fields.task_id, bool(applied)))
            keys_of_task[fields.task_id] = fields.key, (fields.labels or {}).get(successors.RESUBMITTED_KEY_LABEL)
    views: dict[str, OldView] = {}
    if keys_of_task:
        rows = await tx.fetch(view_sql.LOCK_OLD, {**scope, "before": before, "task_ids": sorted(keys_of_task)})
        for task_id, last_event_id, applied_events, is_old in rows:
            views[task_id] = OldView(last_event_id, applied_events, bool(is_old))
    removal = plan_removal(events, views)
    newest = max((occurred_at_of[event_id] for event_id in removal.events), default=None)
    keys_of_views = [key for task_id in removal.views for key in keys_of_task[task_id] if key]
    return LockedRemoval(removal, newest, keys_of_views, {event.event_id: event.task_id for event in events})


async def delete_rows(tx: Transaction, scope: Mapping[str, str], removal: Removal) -> None:
    """Delete what `lock_removable` has found.

    If a refused event was stored later, its row in the quarantine is deleted too. Otherwise, that row would seem to be
    open again, and the event could be stored twice.
    """
    for task_id, count in removal.counts.items():
        await tx.execute(view_sql.SET_COUNT, {**scope, "task_id": task_id, "applied_events": count})
    if removal.events:
        await tx.execute(event_sql.REMOVE, {**scope, "event_ids": removal.events})
        await tx.execute(quarantine.REMOVE_FOR_EVENTS, {**scope, "ids": removal.events})
    if removal.views:
        await tx.together(*((view_sql.REMOVE, {**scope, "task_id": task_id}) for task_id in removal.views))
