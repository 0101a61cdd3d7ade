"""Subscriptions to the events of a queue.

A subscription gets all events that are committed after its creation, but no earlier ones. While it is paused, new
deliveries are kept, and it still counts against the namespace's limit. `closing` ends it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.errors import ApiError, ErrorCode, InvalidValue
from orbit.protocol.http.tasks import Binding, CreateSubscription, EventType, Subscription, SubscriptionPage
from orbit.protocol.json.values import format_time, new_id
from orbit.server.decide.subscription import digest, earlier_digests, earlier_names, may_bind
from orbit.server.records import names, queues
from orbit.server.records import subscriptions as sql
from orbit.server.records.subscriptions import SubscriptionRow
from orbit.server.services import audit
from orbit.server.services.access import check_queue, not_found, reach
from orbit.server.services.events import gaps
from orbit.server.services.operations import Operation, known, once
from orbit.server.wake import subscription_key

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

CREATE: Final = "subscriptions.create"
CLOSED: Final = "the subscription is closed; subscribe again"


async def create(
    platform: Platform,
    caller: Caller,
    operation_key: str,
    request: CreateSubscription,
    defaulted: Collection[str] = (),
    *,
    closed_id: str | None = None,
) -> tuple[Subscription, bool]:
    """Create a subscription, once for each operation key. Return it, and whether this call created it.

    `defaulted` are the members that the program may have omitted. With `closed_id`, reopen that subscription instead.

    The caller's permission was already checked. Raises InvalidValue, ApiError (NOT_FOUND, PERMISSION_DENIED,
    IDEMPOTENCY_CONFLICT, RESOURCE_EXHAUSTED) and the errors of `operations.once`. After a cancellation, the next call
    with the same key finds out the outcome.
    """
    if len(set(request.event_types)) != len(request.event_types):
        raise InvalidValue("event_types", "must not have the same type twice")
    await check_queue(platform, caller, request.queue_id)
    types = [event_type for event_type in EventType if event_type in request.event_types]
    settings: dict[str, str | int] = {
        "event_types": " ".join(types),
        "window_size": request.window,
        "attempt_budget": request.attempt_budget,
    }
    subscription_id = closed_id or new_id()
    operation = Operation(
        caller=caller,
        kind=CREATE,
        key=operation_key,
        content_sha256=digest(request),
        earlier_sha256=earlier_digests(request, defaulted),
        resource_id=subscription_id,
    )

    limit = platform.limits.subscriptions_per_namespace

    async def full(tx: Transaction) -> bool:
        ((count,),) = await tx.fetch(sql.COUNT, {"namespace_id": caller.namespace_id})
        return bool(count >= limit) and not await known(tx, operation)

    # First without locks, because a program that asks in a loop would hold up others there.
    if await platform.read(full):
        raise _too_many(limit)

    async def work(tx: Transaction) -> None:
        # Only one subscription at a time is created in a namespace, so that its limit is never exceeded.
        await tx.fetch_one(names.LOCK_NAMESPACE, {"namespace_id": caller.namespace_id})
        # Wait for open ledgers of this queue, and block new ones; see `ledger`.
        ((_, now),) = await tx.fetch(queues.LOCK, {"queue_id": request.queue_id})
        ((count,),) = await tx.fetch(sql.COUNT, {"namespace_id": caller.namespace_id})
        if count >= limit:
            raise _too_many(limit)
        if closed_id is None:
            owner = {"namespace_id": caller.namespace_id, "application_id": caller.application_id}
            row = {"subscription_id": subscription_id, **owner, "queue_id": request.queue_id, **settings}
            initial = {"enabled": True, "created_at": now, "updated_at": now}
            await tx.execute(sql.INSERT, dict.fromkeys(sql.INSERT.names) | row | initial)
            await gaps.note_earlier(tx, caller, subscription_id, types, now)
        elif (closed := await load(tx, caller, closed_id, lock=True)).closed:
            await gaps.reopen(tx, caller, closed, settings, platform.limits.transaction_s)
        await tx.execute(queues.COUNT_SUBSCRIPTION, {"id": request.queue_id})

    outcome = await once(platform, operation, work)
    return await get(platform, caller, outcome.resource_id), outcome.created


async def get(platform: Platform, caller: Caller, subscription_id: str) -> Subscription:
    """Read one subscription. Raises ApiError NOT_FOUND or PERMISSION_DENIED. Safe to cancel."""
    return shown(await platform.read(lambda tx: load(tx, caller, subscription_id)))


async def list_subscriptions(platform: Platform, caller: Caller) -> SubscriptionPage:
    """List the caller's subscriptions on its queue, oldest first. There are no pages. Safe to cancel."""

    owner = {"namespace_id": caller.namespace_id, "application_id": caller.application_id}

    async def work(tx: Transaction) -> SubscriptionPage:
        found = await gaps.read_own(tx, caller)
        # Second, because a receipt commits with its subscription. It is only removed when that is closed.
        keys = {row[0]: row[1] for row in await tx.fetch_whole(sql.KEYS, {**owner, "kind": CREATE})}
        ids = [row.subscription_id for row in found]
        return SubscriptionPage(
            subscriptions=[shown(row) for row in found],
            keys={subscription_id: keys[subscription_id] for subscription_id in ids if subscription_id in keys}
            or msgspec.UNSET,
        )

    return await platform.read(work)


async def set_enabled(platform: Platform, caller: Caller, subscription_id: str, *, enabled: bool) -> Subscription:
    """Pause or resume a subscription. Safe to repeat. The caller's permission was already checked.

    Raises ApiError (NOT_FOUND, PERMISSION_DENIED, STATE_CONFLICT if it is closed) and the errors of `LanePool.run`.
    After a cancellation, just repeat the call.
    """

    async def work(tx: Transaction) -> SubscriptionRow:
        row = await load_open(tx, caller, subscription_id, lock=True)
        if row.enabled is enabled:
            return row
        await tx.execute(sql.SET_ENABLED, {"id": subscription_id, "enabled": enabled})
        return await load(tx, caller, subscription_id)

    row = await platform.write(work)
    platform.wake.notify(subscription_key(subscription_id))
    return shown(row)


async def set_window(platform: Platform, caller: Caller, subscription_id: str, window: int) -> Subscription:
    """Change the window, and record who did it. Deliveries above a smaller one go on. Otherwise like `set_enabled`."""

    async def work(tx: Transaction) -> SubscriptionRow:
        before = (await load_open(tx, caller, subscription_id, lock=True)).window_size
        if before != window:
            await tx.execute(sql.SET_WINDOW, {"id": subscription_id, "window_size": window})
            await audit.note(tx, caller, "subscription.window", subscription_id, {"before": before, "window": window})
        return await load(tx, caller, subscription_id)

    row = await platform.write(work)
    platform.wake.notify(subscription_key(subscription_id))
    return shown(row)


async def bind(
    platform: Platform, caller: Caller, subscription_id: str, wanted: Binding, *, force: bool
) -> Subscription:
    """Bind a subscription, with `force` also one that has another receiver. Return it with the binding that holds.

    It then continues the closed subscriptions of that receiver; see `decide.gap`. Safe to repeat, also after a
    cancellation. Raises what `set_enabled` raises.
    """

    async def work(tx: Transaction) -> SubscriptionRow:
        row = await load_open(tx, caller, subscription_id, lock=True)
        if not (force or may_bind(row.binding, wanted)):
            return row
        if row.binding != wanted:
            await tx.execute(sql.SET_BINDING, {"id": subscription_id, "binding": msgspec.json.encode(wanted).decode()})
        if (earlier := earlier_names(row.earlier_names, row.binding, wanted)) != row.earlier_names:
            await tx.execute(sql.SET_EARLIER_NAMES, {"id": subscription_id, "earlier_names": " ".join(earlier)})
        await gaps.continue_closed(tx, caller, await load(tx, caller, subscription_id))
        return await load(tx, caller, subscription_id)

    return shown(await platform.write(work))


async def load(tx: Transaction, caller: Caller, subscription_id: str, *, lock: bool = False) -> SubscriptionRow:
    """Read a subscription, with `lock` FOR UPDATE. Raises ApiError if the caller cannot access it."""
    row = await tx.fetch_one(sql.LOCK if lock else sql.READ, {"subscription_id": subscription_id})
    if row is None:
        raise not_found("subscription")
    found = sql.row_of(row)
    reach(
        caller,
        namespace_id=found.namespace_id,
        application_id=found.application_id,
        queue_id=found.queue_id,
        what="subscription",
    )
    return found


async def load_open(tx: Transaction, caller: Caller, subscription_id: str, *, lock: bool = False) -> SubscriptionRow:
    """Like `load`, but also raises ApiError STATE_CONFLICT if the subscription is closed."""
    row = await load(tx, caller, subscription_id, lock=lock)
    if row.closed:
        raise ApiError(ErrorCode.STATE_CONFLICT, CLOSED)
    return row


def _too_many(limit: int) -> ApiError:
    return ApiError(
        ErrorCode.RESOURCE_EXHAUSTED,
        f"the namespace already has {limit} subscriptions, including paused ones; find an unused one with"
        " `orbit sub list`, and close it with `orbit sub close`",
    )


def shown(row: SubscriptionRow) -> Subscription:
    """Return a subscription as clients see it."""
    return Subscription(
        subscription_id=row.subscription_id,
        queue_id=row.queue_id,
        event_types=list(row.event_types),
        enabled=row.enabled,
        window=row.window_size,
        attempt_budget=row.attempt_budget,
        created_at=format_time(row.created_at),
        updated_at=format_time(row.updated_at),
        binding=row.binding or msgspec.UNSET,
        earlier_names=list(row.earlier_names) or msgspec.UNSET,
        closed=row.closed,
    )
