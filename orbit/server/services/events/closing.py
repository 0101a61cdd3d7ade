"""Close a subscription, discard the deliveries that it has left, and reopen it for its receiver.

Closing changes one row, however many deliveries wait. From then on, this version's nodes ignore those deliveries.
They are discarded in the background, for the sake of older nodes and of everybody who lists them. That work is found in
the tables, so any node finishes it after a crash. This also covers the deliveries that older nodes go on creating,
because they take the subscription for a paused one.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.protocol.http.closing import Closing
from orbit.protocol.json.values import format_time
from orbit.server.decide.gap import CLOSE, END_GAP, open_gap
from orbit.server.records import closing as sql
from orbit.server.records.deliveries import DISCARD, LOCK_SUBSCRIPTION
from orbit.server.records.gaps import read_changes
from orbit.server.records.retention import OPEN_SINCE
from orbit.server.services import audit
from orbit.server.services.events.gaps import find_closed
from orbit.server.services.events.subscriptions import CREATE, create, load, shown
from orbit.server.wake import closed_key, subscription_key

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.tasks import CreateSubscription, Subscription
    from orbit.protocol.json import strict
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
            await tx.execute(sql.CLOSE, subscription)
            ((open_since,),) = await tx.fetch(OPEN_SINCE, subscription)
            details: dict[str, strict.Value] = {
                "given_up": given_up,
                "capped": capped,
                # These two are for reopening it.
                "operation_key": None if key is None else key[0],
                "open_since": None if open_since is None else format_time(open_since),
            }
            await audit.note(tx, caller, CLOSE, subscription_id, details)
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
    closed_id = await platform.read(partial(find_closed, caller=caller, key=operation_key, receiver=request.receiver))
    if closed_id is not None:
        # What the closing has given up must not be sent by itself afterwards.
        while await platform.write(partial(_discard_batch, closed_id)):
            pass
    return await create(platform, caller, operation_key, request, defaulted, closed_id=closed_id)


async def end_gap(platform: Platform, caller: Caller, subscription_id: str, number: int) -> Subscription:
    """Stop reporting a gap, and record who did it. Raises and repeats like `close`."""

    async def work(tx: Transaction) -> SubscriptionRow:
        row = await load(tx, caller, subscription_id, lock=True)
        gap = open_gap(await read_changes(tx, subscription_id))
        if gap is not None and gap.number == number:
            await audit.note(tx, caller, END_GAP, subscription_id, {"gap": number})
        return row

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
        await tx.execute(DISCARD, {"delivery_nos": [number for (number,) in rows]})
    return len(rows)
