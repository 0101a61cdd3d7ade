"""Close a subscription, discard the deliveries that it has left, and reopen it for its receiver.

Closing changes one row, however many deliveries wait. From then on, those deliveries are ignored. They are
discarded in the background. That work is found in the tables, so any node finishes it after a crash.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.protocol.http.closing import Closing
from orbit.protocol.http.permissions import Permission
from orbit.protocol.json.values import format_time
from orbit.server.decide.gap import CLOSE
from orbit.server.records import closing as sql
from orbit.server.records.deliveries import LOCK_SUBSCRIPTION, MISS
from orbit.server.records.retention import OPEN_SINCE
from orbit.server.services import audit
from orbit.server.services.access import require
from orbit.server.services.events import gaps
from orbit.server.services.events.subscriptions import CREATE, create, load, shown
from orbit.server.wake import closed_key, subscription_key

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.replay import EndGap
    from orbit.protocol.http.tasks import CreateSubscription, Subscription
    from orbit.server.platform import Platform
    from orbit.server.records.subscriptions import SubscriptionRow
    from orbit.server.services.caller import Caller

COUNTED_MAX: Final = 500_000
BATCH: Final = 1_000
"""One transaction discards at most so many deliveries."""


async def close(platform: Platform, caller: Caller, subscription_id: str, *, dry_run: bool) -> Closing:
    """Close a subscription, free its operation key, and record who did it. Safe to repeat, also after a cancellation.

    The caller's permission was already checked. Raises ApiError NOT_FOUND or PERMISSION_DENIED and the errors of
    `LanePool.run`.
    """
    subscription = {"subscription_id": subscription_id}

    async def count(tx: Transaction) -> tuple[SubscriptionRow, int]:
        row = await load(tx, caller, subscription_id)
        if row.closed:
            return row, 0
        ((unfinished,),) = await tx.fetch(sql.COUNT, {**subscription, "most": COUNTED_MAX + 1})
        return row, unfinished

    # This can take a moment, so it holds no lock.
    row, unfinished = await platform.read(count)
    given_up, capped = min(unfinished, COUNTED_MAX), unfinished > COUNTED_MAX

    async def work(tx: Transaction) -> SubscriptionRow:
        key = await tx.fetch_one(sql.KEY, {**subscription, "kind": CREATE})
        await tx.execute(sql.FREE_KEY, {**subscription, "kind": CREATE})  # first, by the order of locks
        if not (await load(tx, caller, subscription_id, lock=True)).closed:
            operation_key = None if key is None else key[0]
            ((since,),) = await tx.fetch(OPEN_SINCE, subscription)
            # Nodes of 0.14.0 take the key and the time from this entry, unless it is older than `closed_at`.
            repeated = {"operation_key": operation_key, "open_since": since and format_time(since)}
            await audit.note(tx, caller, CLOSE, subscription_id, {"given_up": given_up, "capped": capped, **repeated})
            await tx.execute(sql.CLOSE, {**subscription, "closed_key": operation_key, "unfinished_since": since})
        return await load(tx, caller, subscription_id)

    if not dry_run:
        row = await platform.write(work)
        platform.wake.notify(subscription_key(subscription_id))
        platform.wake.notify(closed_key())
    return Closing(subscription=shown(row), given_up=given_up, capped=capped)


async def create_or_reopen(
    platform: Platform, caller: Caller, operation_key: str, request: CreateSubscription, defaulted: Collection[str]
) -> tuple[Subscription, bool]:
    """Like `subscriptions.create`, but reopen the subscription of the request's receiver if that is closed."""
    if not request.receiver:
        return await create(platform, caller, operation_key, request, defaulted)
    find = partial(gaps.find_closed, caller=caller, key=operation_key, receiver=request.receiver)
    closed_id = await platform.read(find)
    if closed_id is not None:
        # What the closing has given up must not be sent by itself afterwards.
        while await platform.write(partial(_discard_batch, closed_id)):
            pass
    return await create(platform, caller, operation_key, request, defaulted, closed_id=closed_id)


async def end_gap(platform: Platform, caller: Caller, subscription_id: str, request: EndGap) -> Subscription:
    """Stop reporting a gap, and record how it ended and who said so. Raises and repeats like `close`."""

    async def discard_held(after: int, tx: Transaction) -> int | None:
        await load(tx, caller, subscription_id, lock=True)
        return await gaps.discard_held(tx, caller, subscription_id, request.number, after)

    async def work(tx: Transaction) -> SubscriptionRow:
        row = await load(tx, caller, subscription_id, lock=True)
        await gaps.end(tx, caller, row, request)
        return row

    if request.fetched is False:
        require(caller, Permission.EVENTS_MANAGE)
        after: int | None = 0
        while after is not None:  # first, so that the gap is still reported after an interruption
            after = await platform.write(partial(discard_held, after))
    return shown(await platform.write(work))


async def discard_leftovers(platform: Platform) -> None:
    """Discard the unfinished deliveries of all closed subscriptions, except those that others have locked.

    Raises the errors of `LanePool.run`. Safe to cancel and to repeat, also on several nodes at once.
    """
    subscription_id = ""
    while found := await platform.read(partial(_next_to_empty, subscription_id)):
        subscription_id = found
        while True:
            began = time.monotonic()
            if await platform.write(partial(_discard_batch, subscription_id)) < BATCH:
                break
            await asyncio.sleep(time.monotonic() - began)  # nobody waits for this, so leave time to those who do


async def _next_to_empty(after: str, tx: Transaction) -> str | None:
    row = await tx.fetch_one(sql.NEXT_TO_EMPTY, {"after": after})
    return None if row is None else str(row[0])


async def _discard_batch(subscription_id: str, tx: Transaction) -> int:
    ((_, _, is_open),) = await tx.fetch(LOCK_SUBSCRIPTION, {"subscription_id": subscription_id})
    if is_open:  # it was reopened meanwhile
        return 0
    rows = await tx.fetch(sql.LOCK_UNFINISHED, {"subscription_id": subscription_id, "batch": BATCH})
    if rows:
        await tx.execute(MISS, {"delivery_nos": [number for (number,) in rows]})
    return len(rows)
