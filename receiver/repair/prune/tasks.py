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
            events=[one for one in self.removal.events if self.task_of_event[one] not in task_ids],
            views=[one for one in self.removal.views if one not in task_ids],
            counts={one: count for one, count in self.removal.counts.items() if one not in task_ids},
        )


async def describe_events(rows: RowReader, event_ids: list[str], *, has_quarantine: bool) -> list[EventInfo]:
    """Return those of these events that are stored. Raises NotCommitted. Safe to cancel."""
    found = [
        EventInfo(event_id, task_id.decode(errors="replace"), *rest)
        for event_id, task_id, *rest in await rows.fetch(event_sql.DESCRIBE, event_ids=event_ids)
    ]
    others = await rows.fetch(view_sql.SIZES, task_ids=[one.task_id for one in found])
    if has_quarantine:
        others += await rows.fetch(quarantine.SIZES_BY_EVENT, event_ids=event_ids)
    more: Counter[str] = Counter()
    for event_id, size in others:
        more[event_id] += size or 0
    return [one._replace(size=one.size + more[one.event_id]) for one in found]


async def lock_removable(
    tx: Transaction, scope: Mapping[str, str], event_ids: list[str], before: datetime, *, has_quarantine: bool
) -> LockedRemoval:
    """Lock these events and their views, and find those of tasks that have not changed since `before`.

    A task stays while a refused event of it waits for a person, who must compare that event with the stored ones. It
    also stays until the next pass if somebody else has locked its rows.
    """
    refused = await tx.fetch(quarantine.OPEN_IDS, scope) if has_quarantine else []
    contested = {one for row in refused for one in row[2:]}
    events = []
    times: dict[str, datetime] = {}
    keys: dict[str, tuple[str | None, ...]] = {}
    for event_id, text, applied in await tx.fetch(event_sql.LOCK, {**scope, "event_ids": event_ids}):
        try:
            about = _event_decoder.decode(text)
            times[event_id], _ = parse_any_time(about.occurred_at, "occurred_at")
        except (msgspec.MsgspecError, InvalidValue):
            continue  # no receiver has written this
        if contested.isdisjoint({event_id, about.task_id}):
            events.append(OldEvent(event_id, about.task_id, bool(applied)))
            keys[about.task_id] = about.key, (about.labels or {}).get(successors.RESUBMITTED_KEY_LABEL)
    rows = await tx.fetch(view_sql.LOCK_OLD, {**scope, "before": before, "task_ids": sorted(keys)}) if keys else []
    removal = plan_removal(events, {task_id: OldView(last, count, bool(old)) for task_id, last, count, old in rows})
    newest = max((times[one] for one in removal.events), default=None)
    keys_of_views = [key for task_id in removal.views for key in keys[task_id] if key]
    return LockedRemoval(removal, newest, keys_of_views, {one.event_id: one.task_id for one in events})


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
        await tx.together(*((view_sql.REMOVE, {**scope, "task_id": one}) for one in removal.views))
