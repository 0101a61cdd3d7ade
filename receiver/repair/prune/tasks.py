"""Remove the rows of old tasks from the inbox and the views, in the caller's transaction."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_any_time
from receiver.records import event_sql, quarantine, view_sql
from receiver.records.outbox import successors
from receiver.repair.prune.removal import OldEvent, OldView, Removal, plan_removal

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from receiver.records.access import RowReader


class _EventFields(msgspec.Struct):
    task_id: str
    occurred_at: str
    key: str | None = None
    labels: dict[str, str] | None = None


_event_decoder: Final = msgspec.json.Decoder(_EventFields)


class EventInfo(NamedTuple):
    """A stored event. `size` has the bytes that go with it: its own, and those of its view and in the quarantine."""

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
    """The rows that can go, with the `occurred_at` of the newest event among them, and the keys of the views' tasks."""

    removal: Removal
    newest: datetime | None
    keys: list[str]
    task_of_event: dict[str, str]

    def without(self, task_ids: Collection[str]) -> Removal:
        """Return the rows that can go if these tasks stay."""
        return Removal(
            events=[event_id for event_id in self.removal.events if self.task_of_event[event_id] not in task_ids],
            views=[task_id for task_id in self.removal.views if task_id not in task_ids],
            counts={task_id: count for task_id, count in self.removal.counts.items() if task_id not in task_ids},
        )


async def describe_events(rows: RowReader, event_ids: list[str], *, has_quarantine: bool) -> list[EventInfo]:
    """Return those of these events that are stored. Raises NotCommitted. Safe to cancel."""
    events = [
        EventInfo(event_id, task_id.decode(errors="replace"), *rest)
        for event_id, task_id, *rest in await rows.fetch(event_sql.DESCRIBE, event_ids=event_ids)
    ]
    related_sizes = await rows.fetch(view_sql.SIZES, task_ids=[event.task_id for event in events])
    if has_quarantine:
        related_sizes += await rows.fetch(quarantine.SIZES_BY_EVENT, event_ids=event_ids)
    related_bytes: Counter[str] = Counter()
    for event_id, size in related_sizes:
        related_bytes[event_id] += size or 0
    return [event._replace(size=event.size + related_bytes[event.event_id]) for event in events]


async def lock_removable(
    tx: Transaction, scope: Mapping[str, str], event_ids: list[str], before: datetime, *, has_quarantine: bool
) -> LockedRemoval:
    """Lock these events and their views, and find those of tasks that have not changed since `before`.

    A task stays while a refused event of it waits for a person, who must compare that event with the stored ones. It
    also stays until the next pass if somebody else has locked its rows.
    """
    refused = await tx.fetch(quarantine.OPEN_IDS, scope) if has_quarantine else []
    contested = {refused_id for row in refused for refused_id in row[2:]}
    events = []
    occurred_at_of: dict[str, datetime] = {}
    keys_of_task: dict[str, tuple[str | None, ...]] = {}
    for event_id, text, applied in await tx.fetch(event_sql.LOCK, {**scope, "event_ids": event_ids}):
        try:
            fields = _event_decoder.decode(text)
            occurred_at_of[event_id], _ = parse_any_time(fields.occurred_at, "occurred_at")
        except (msgspec.MsgspecError, InvalidValue):
            continue  # no receiver has written this
        if contested.isdisjoint({event_id, fields.task_id}):
            events.append(OldEvent(event_id, fields.task_id, bool(applied)))
            keys_of_task[fields.task_id] = fields.key, (fields.labels or {}).get(successors.RESUBMITTED_KEY_LABEL)
    rows = (
        await tx.fetch(view_sql.LOCK_OLD, {**scope, "before": before, "task_ids": sorted(keys_of_task)})
        if keys_of_task
        else []
    )
    removal = plan_removal(events, {task_id: OldView(last, count, bool(old)) for task_id, last, count, old in rows})
    newest = max((occurred_at_of[event_id] for event_id in removal.events), default=None)
    keys_of_views = [key for task_id in removal.views for key in keys_of_task[task_id] if key]
    return LockedRemoval(removal, newest, keys_of_views, {event.event_id: event.task_id for event in events})


async def delete_rows(tx: Transaction, scope: Mapping[str, str], removal: Removal, *, has_quarantine: bool) -> None:
    """Delete what `lock_removable` has found.

    If a refused event was stored later, its row in the quarantine goes too. Otherwise, the event would seem to wait
    again, and could be stored twice.
    """
    for task_id, count in removal.counts.items():
        await tx.execute(view_sql.SET_COUNT, {**scope, "task_id": task_id, "applied_events": count})
    if removal.events:
        await tx.execute(event_sql.REMOVE, {**scope, "event_ids": removal.events})
        if has_quarantine:
            await tx.execute(quarantine.REMOVE_FOR_EVENTS, {**scope, "ids": removal.events})
    if removal.views:
        await tx.together(*((view_sql.REMOVE, {**scope, "task_id": task_id}) for task_id in removal.views))
