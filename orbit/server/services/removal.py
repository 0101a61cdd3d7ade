"""Remove a queue's old tasks at a consumer's request.

Orbit stores no setting for this. So nothing is removed once the requests end, and no node needs to know the rule.
"""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING

from msgspec import UNSET

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.removal import RemovalStatus, RemoveTasks, TasksRemoved
from orbit.protocol.json.values import format_time, parse_id, parse_time
from orbit.server.decide.retention import Rule
from orbit.server.records import retention as sql
from orbit.server.records.replay import REMOVED_UNTIL
from orbit.server.records.schedules import CLOCK
from orbit.server.services.access import check_queue
from orbit.server.services.retention import Position, Retention

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller


async def status(platform: Platform, caller: Caller, queue_id: str) -> RemovalStatus:
    """Return the times that a consumer needs for its own retention. Raises ApiError. Safe to cancel."""
    await check_queue(platform, caller, queue_id)

    async def work(tx: Transaction) -> RemovalStatus:
        ((now,),) = await tx.fetch(CLOCK)
        ((removed_until,),) = await tx.fetch(REMOVED_UNTIL, {"queue_id": queue_id})
        firsts = []
        for subscription_id, _ in await tx.fetch(sql.OPEN_SUBSCRIPTIONS, {"queue_id": queue_id}):
            ((first,),) = await tx.fetch(sql.OPEN_SINCE, {"subscription_id": subscription_id})
            firsts += [first] if first else []
        return RemovalStatus(
            now=format_time(now),
            removed_until=format_time(removed_until) if removed_until else UNSET,
            open_since=format_time(min(firsts)) if firsts else UNSET,
        )

    return await platform.read(work)


async def remove(platform: Platform, caller: Caller, queue_id: str, request: RemoveTasks) -> TasksRemoved:
    """Remove some tasks. Raises ApiError, InvalidValue and the errors of `LanePool.run`. Safe to repeat."""
    await check_queue(platform, caller, queue_id)
    rule = Rule(
        queue_id,
        finished_before=_time(request.finished_before, "finished_before"),
        failed_before=_time(request.failed_before, "failed_before"),
        keep_keys=frozenset(request.keep_keys),
        requested=True,
    )
    retention = Retention(platform.pool, platform.limits.transaction_s, platform.tally.removed)
    removed, place = await retention.step(rule, Position() if request.after is UNSET else _place(request.after))
    if place is not None:
        return TasksRemoved(removed=removed, next=_text(place))
    return TasksRemoved(removed=removed, held_by=await retention.held_by(queue_id, rule.finished_before) or UNSET)


def _time(text: str, name: str) -> datetime:
    return parse_time(text, name).replace(tzinfo=None)


def _text(place: Position) -> str:
    return f"{place.application_id}/{place.state}/{format_time(place.at)}/{place.task_id}"


def _place(after: str) -> Position:
    try:
        application_id, state, at, task_id = after.split("/")
        return Position(parse_id(application_id, "after"), state, _time(at, "after"), parse_id(task_id, "after"))
    except (ValueError, InvalidValue):
        raise InvalidValue("after", "must be the `next` of an earlier answer") from None
