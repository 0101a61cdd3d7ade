"""What people do with deliveries: list them, grant more attempts, and discard those that nobody needs.

Each function checks what the caller may reach, and is safe to cancel. Database errors are raised unchanged.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any

from msgspec import UNSET

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http import tasks as http_tasks
from orbit.protocol.http.tasks import DeliveryState
from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time
from orbit.server.decide import delivery as decide
from orbit.server.decide.gap import DISCARD
from orbit.server.records import deliveries as sql
from orbit.server.services import audit
from orbit.server.services.access import not_found, reach
from orbit.server.services.caller import Caller
from orbit.server.services.events.subscriptions import load
from orbit.server.services.operations import Operation, once
from orbit.server.services.responses import page_of
from orbit.server.wake import subscription_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform


async def grant(
    platform: Platform, caller: Caller, operation_key: str, delivery_id: str, request: http_tasks.GrantAttempts
) -> http_tasks.DeliveryRecord:
    """Add attempts to a delivery, once for each operation key. Return its current state.

    The caller's permission was already checked. Raises ApiError (NOT_FOUND, PERMISSION_DENIED, STATE_CONFLICT if it is
    acknowledged, IDEMPOTENCY_CONFLICT) and the errors of `operations.once`. After a cancellation, the next call with
    the same key finds out the outcome.
    """
    operation = Operation(
        caller=caller,
        kind="deliveries.grant",
        key=operation_key,
        content_sha256=_digest(delivery_id, request),
        resource_id=delivery_id,
    )

    async def look(tx: Transaction) -> tuple[Any, ...]:
        return await _reachable(tx, caller, delivery_id)

    async def work(tx: Transaction) -> None:
        number = (await look(tx))[0]
        (row,) = await tx.fetch(sql.LOCK, {"delivery_nos": [number]})
        after = decide.grant(sql.facts_of(row)[1], request.attempts)
        await tx.execute(sql.GRANT, {"number": number, "new_state": after.state.value, "budget": after.attempt_budget})

    await once(platform, operation, work)
    delivery = _shown(await platform.read(look))
    platform.wake.notify(subscription_key(delivery.subscription_id))
    return delivery


async def discard(platform: Platform, caller: Caller, delivery_id: str) -> http_tasks.DeliveryRecord:
    """Give up a failed delivery because nobody needs its event, and record who did it. Return its current state.

    The caller's permission was already checked. Raises ApiError (NOT_FOUND, PERMISSION_DENIED, STATE_CONFLICT unless it
    is expired or waits for a retry) and the errors of `LanePool.run`. Safe to cancel and to repeat.
    """

    async def work(tx: Transaction) -> tuple[Any, ...]:
        number = (await _reachable(tx, caller, delivery_id))[0]
        (row,) = await tx.fetch(sql.LOCK, {"delivery_nos": [number]})
        _, facts = sql.facts_of(row)
        # A missed delivery is already DISCARDED, but it is still in the subscription's gap.
        if decide.discard(facts) or await tx.fetch(sql.MISSED_AMONG, {"delivery_nos": [number]}):
            await tx.execute(sql.DISCARD, {"delivery_nos": [number]})
            await audit.note(tx, caller, DISCARD, delivery_id, {"attempts": facts.attempts})
        return await _reachable(tx, caller, delivery_id)

    delivery = _shown(await platform.write(work))
    platform.wake.notify(subscription_key(delivery.subscription_id))
    return delivery


async def _reachable(tx: Transaction, caller: Caller, delivery_id: str) -> tuple[Any, ...]:
    """Read a delivery for `_shown`. Raises ApiError if the caller cannot access it."""
    row = await tx.fetch_one(sql.SHOW, {"delivery_id": delivery_id})
    if row is None:
        raise not_found("delivery")
    namespace_id, application_id, queue_id, *shown = row
    reach(caller, namespace_id=namespace_id, application_id=application_id, queue_id=queue_id, what="delivery")
    return tuple(shown)


async def list_page(
    platform: Platform,
    caller: Caller,
    subscription_id: str,
    after: str | None,
    limit: int,
    *,
    state: DeliveryState | None = None,
    ids: list[str] | None = None,
    event_ids: list[str] | None = None,
) -> http_tasks.DeliveryPage:
    """Return one page of a subscription's deliveries, oldest first, in one state or in any.

    With `ids`, the page only has deliveries with these ids, and with `event_ids` only those of these events. `after` is
    the `next` of the previous page. It stays valid if the deliveries of that page change their state.

    The caller's permission was already checked. Raises ApiError NOT_FOUND or PERMISSION_DENIED, and InvalidValue for an
    invalid `after`. Safe to cancel.
    """

    async def read_rows(tx: Transaction) -> list[tuple[Any, ...]]:
        await load(tx, caller, subscription_id)
        start = 0
        if after is not None:
            place = {"delivery_id": after, "subscription_id": subscription_id}
            found = await tx.fetch_one(sql.PLACE, place)
            if found is None:
                raise InvalidValue("after", "must be the next of a page of this subscription")
            start = found[0]
        wanted: dict[str, Any] = {"subscription_id": subscription_id, "after": start, "page": limit + 1}
        states = [member.value for member in DeliveryState if state in {None, member}]
        if ids is not None:
            return await tx.fetch(sql.AMONG, {**wanted, "delivery_ids": ids, "states": states})
        if event_ids is not None:
            return await tx.fetch(sql.OF_EVENTS, {**wanted, "event_ids": event_ids, "states": states})
        return await tx.fetch(sql.page(state), wanted)

    if ids is not None and event_ids is not None:
        raise InvalidValue("event_ids", "must not be given together with ids")
    found = [_shown(row) for row in await platform.read(read_rows)]
    deliveries, more = page_of(found, limit, lambda delivery: delivery.delivery_id)
    return http_tasks.DeliveryPage(deliveries=deliveries, next=more)


def _shown(row: tuple[Any, ...]) -> http_tasks.DeliveryRecord:
    _, delivery_id, subscription_id, event_id, state, attempts, budget, epoch, lease_until, acked_at, *rest = row
    created_at, updated_at, cause, is_missed, is_held, is_reported = rest
    is_acked = state == DeliveryState.ACKED
    return http_tasks.DeliveryRecord(
        delivery_id=delivery_id,
        subscription_id=subscription_id,
        event_id=event_id,
        state=DeliveryState(state),
        attempts=attempts,
        attempt_budget=budget,
        epoch=str(epoch) if epoch else UNSET,
        # After a lease has expired, its end stays in the row. Do not show it, because there is no lease any more.
        lease_until=format_time(lease_until) if state == DeliveryState.LEASED else UNSET,
        acked_at=format_time(acked_at) if acked_at else UNSET,
        created_at=format_time(created_at),
        updated_at=format_time(updated_at),
        cause=cause or UNSET,
        missed=bool(is_missed) or UNSET,
        held=bool(is_held and state == DeliveryState.LEASED) or UNSET,
        discarded=(bool(state == DeliveryState.DISCARDED or is_reported) and not (is_missed or is_acked)) or UNSET,
        stored_after_discard=bool(is_reported and is_acked) or UNSET,
    )


def _digest(delivery_id: str, request: http_tasks.GrantAttempts) -> str:
    content: strict.Value = {"delivery_id": delivery_id, "attempts": request.attempts}
    return hashlib.sha256(strict.canonical(content)).hexdigest()
