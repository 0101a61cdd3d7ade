"""Show, pause, resume and limit queues. The changes of an operator are recorded in the audit, in the same transaction.

While a queue is paused, workers get no new tasks from it, but can start and finish those that they have. The same holds
for the tasks of a paused queue name (`decide.queue_names`). A limit is valid from its COMMIT on. If it is lowered,
attempts above it continue.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from msgspec import UNSET
from msgspec.structs import asdict

from orbit.mysql.statement import Statement
from orbit.protocol.errors import ApiError, ErrorCode, InvalidValue
from orbit.protocol.http.tasks import Queue, QueueLimits, QueuePage
from orbit.server.decide import queue_names
from orbit.server.records import queues as sql
from orbit.server.services import audit
from orbit.server.services.access import check_queue, not_found
from orbit.server.services.responses import named, shown
from orbit.server.wake import queue_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller


async def list_queues(platform: Platform, caller: Caller) -> QueuePage:
    """List the caller's queues. Safe to cancel."""
    return QueuePage(queues=[await platform.read(lambda tx: _read(tx, caller.queue_id))])


@dataclass(frozen=True, slots=True)
class _Action:
    """An operator's change of a queue, with its name in the audit."""

    name: str
    statement: Statement
    values: Mapping[str, int | None]


async def set_paused(platform: Platform, caller: Caller, queue_id: str, *, paused: bool) -> Queue:
    """Pause or resume a queue. Safe to repeat. The caller's permission was already checked.

    Raises ApiError NOT_FOUND or PERMISSION_DENIED and the errors of `LanePool.run`. After a cancellation, just repeat
    the call.
    """
    action = _Action("queue.pause" if paused else "queue.resume", sql.SET_PAUSED, {"paused": paused})
    return await _perform(platform, caller, queue_id, action)


async def set_name_paused(platform: Platform, caller: Caller, queue_id: str, name: str, *, paused: bool) -> Queue:
    """Pause or resume one of the application's queue names. Like `set_paused`.

    A pause also raises ApiError NOT_FOUND for a name that no worker has described, because it would stop nothing.
    """
    await check_queue(platform, caller, queue_id)

    async def work(tx: Transaction) -> Queue:
        await tx.fetch_one(sql.LOCK, {"queue_id": queue_id})
        before = await _read(tx, queue_id)
        names = set(before.paused_names or ())
        if paused == (name in names):
            return before
        ((known,),) = await tx.fetch(sql.KINDS_BY_NAME, {"queue_id": queue_id})
        if paused and name not in queue_names.stored(known):
            raise ApiError(ErrorCode.NOT_FOUND, "no worker has described a queue with this name")
        names = names | {name} if paused else names - {name}
        text = json.dumps(sorted(names)) if names else None
        await tx.execute(sql.SET_PAUSED_NAMES, {"id": queue_id, "paused_names": text})
        action = "queue.pause" if paused else "queue.resume"
        await audit.note(tx, caller, action, queue_id, {"paused": paused, "queue_name": name})
        return await _read(tx, queue_id)

    queue = await platform.write(work)
    platform.wake.notify(queue_key(queue_id))
    return queue


async def set_limits(platform: Platform, caller: Caller, queue_id: str, limits: QueueLimits) -> Queue:
    """Replace all limits of a queue. Like `set_paused`, but also raises InvalidValue for an incomplete start limit."""
    if (limits.start_limit is UNSET) != (limits.start_window_ms is UNSET):
        raise InvalidValue("start_window_ms", "must be present with start_limit, and only then")
    values = {name: None if value is UNSET else value for name, value in asdict(limits).items()}
    return await _perform(platform, caller, queue_id, _Action("queue.limits", sql.SET_LIMITS, values))


async def _perform(platform: Platform, caller: Caller, queue_id: str, action: _Action) -> Queue:
    await check_queue(platform, caller, queue_id)

    async def work(tx: Transaction) -> Queue:
        await tx.fetch_one(sql.LOCK, {"queue_id": queue_id})
        before = await _read(tx, queue_id)
        await tx.execute(action.statement, {"id": queue_id, **action.values})
        after = await _read(tx, queue_id)
        if after != before:
            await audit.note(tx, caller, action.name, queue_id, dict(action.values))
        return after

    queue = await platform.write(work)
    platform.wake.notify(queue_key(queue_id))
    return queue


async def _read(tx: Transaction, queue_id: str) -> Queue:
    rows = named(sql.COLUMNS, await tx.fetch(sql.READ, {"queue_id": queue_id}))
    if not rows:
        raise not_found("queue")
    return shown(Queue, rows[0], paused_names=queue_names.paused_in(rows[0]["paused_names"]) or UNSET)
