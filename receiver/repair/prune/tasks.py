"""Remove the rows of old tasks from the inbox and the views, in the caller's transaction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_any_time
from receiver.inbox import event_sql, view_sql
from receiver.quarantine import rows as quarantine
from receiver.repair.prune.removal import OldEvent, OldView, Removal, removable

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime

    from orbit.mysql.transaction import Transaction


class _About(msgspec.Struct):
    task_id: str
    occurred_at: str
    key: str | None = None


_about: Final = msgspec.json.Decoder(_About)


class Locked(NamedTuple):
    """The rows that can go, with the `occurred_at` of the newest event among them, and the keys of the views' tasks."""

    removal: Removal
    newest: datetime | None
    keys: list[str]


async def lock_removable(
    tx: Transaction, scope: Mapping[str, str], event_ids: list[str], before: datetime, *, has_quarantine: bool
) -> Locked:
    """Lock these events and their views, and find those of tasks that have not changed since `before`.

    A task stays while a refused event of it waits for a person, who must compare that event with the stored ones.
    """
    refused = await tx.fetch(quarantine.OPEN_IDS, scope) if has_quarantine else []
    contested = {one for row in refused for one in row[2:]}
    events = []
    times: dict[str, datetime] = {}
    keys: dict[str, str | None] = {}
    for event_id, text, applied in await tx.fetch(event_sql.LOCK, {**scope, "event_ids": event_ids}):
        try:
            about = _about.decode(text)
            times[event_id], _ = parse_any_time(about.occurred_at, "occurred_at")
        except (msgspec.MsgspecError, InvalidValue):
            continue  # no receiver has written this
        if contested.isdisjoint({event_id, about.task_id}):
            events.append(OldEvent(event_id, about.task_id, bool(applied)))
            keys[about.task_id] = about.key
    rows = await tx.fetch(view_sql.LOCK_OLD, {**scope, "before": before, "task_ids": sorted(keys)}) if keys else []
    removal = removable(events, {task_id: OldView(last, count, bool(old)) for task_id, last, count, old in rows})
    newest = max((times[one] for one in removal.events), default=None)
    return Locked(removal, newest, [key for task_id in removal.views if (key := keys[task_id])])


async def delete(tx: Transaction, scope: Mapping[str, str], removal: Removal, *, has_quarantine: bool) -> None:
    """Delete what `lock_removable` has found.

    If a refused event was stored later, its row in the quarantine goes too. Otherwise, the event would seem to wait
    again, and could be stored twice.
    """
    for task_id, count in removal.counts.items():
        await tx.execute(view_sql.SET_COUNT, {**scope, "task_id": task_id, "applied_events": count})
    if removal.events:
        await tx.execute(event_sql.REMOVE, {**scope, "event_ids": removal.events})
        if has_quarantine:
            await tx.execute(quarantine.FORGET, {**scope, "ids": removal.events})
    if removal.views:
        await tx.execute(view_sql.REMOVE, {**scope, "task_ids": removal.views})
