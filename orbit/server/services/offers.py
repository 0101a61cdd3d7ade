"""Lease a new delivery to a waiting consumer, in the transaction that creates the event. See `handoff`."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, timedelta
from typing import TYPE_CHECKING, Any

from msgspec import Raw

from orbit.protocol.events.frames import Delivery, Proof
from orbit.protocol.http.tasks import DeliveryState
from orbit.protocol.json.values import Secret
from orbit.protocol.trace import TraceContext
from orbit.server.records import deliveries as sql
from orbit.server.records.ledger import Ledger
from orbit.server.wake import subscription_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.server.platform import Platform


async def open_ledger(
    platform: Platform,
    tx: Transaction,
    queue_id: str,
    then: Sequence[BoundStatement],
    *,
    offer: bool = True,
    may_wait: bool = False,
) -> tuple[Ledger, list[Answer]]:
    """Like `Ledger.open_with`. The consumer that has waited longest gets its first delivery, if its window allows it.

    Consumers wait under the id of their queue, and are known by the ids of their subscription and their own. An
    event that `may_wait` is only offered after an idle period, and is otherwise sent with the next batch.
    """
    waiter = platform.handoff.first(queue_id) if offer else None
    if waiter is None or (may_wait and platform.wake.throttle.holds(subscription_key(waiter.who[0]))):
        return await Ledger.open_with(tx, platform.wake, queue_id, then=then)
    subscription_id, consumer_id = waiter.who
    subscription = {"subscription_id": subscription_id}
    # These come last: while the other statements wait for locks, claims of the subscription would wait too.
    then = [*then, (sql.LOCK_FREE_SUBSCRIPTION, subscription), (sql.COUNT_WINDOW, subscription)]

    def lease(row: dict[str, Any], event: str, trace: str | None) -> None:
        if not has_room or row["subscription_id"] != subscription_id or not waiter.available:
            return
        secret, until = Secret.new(), ledger.now + timedelta(seconds=platform.limits.delivery_lease_s)
        row.update(state=DeliveryState.LEASED.value, attempts=1, epoch=1)
        row.update(consumer_id=consumer_id, lease_secret_sha256=secret.digest(), lease_until=until)
        delivery = Delivery(
            proof=Proof(delivery_id=row["delivery_id"], epoch=1, lease_secret=secret),
            attempt=1,
            attempt_budget=row["attempt_budget"],
            lease_until=until.replace(tzinfo=UTC),
            server_time=ledger.now.replace(tzinfo=UTC),
            event=Raw(event.encode()),
            trace=TraceContext.of_text(trace),
        )
        waiter.take(tx, delivery)

    ledger, (*answers, locked, counted) = await Ledger.open_with(tx, platform.wake, queue_id, then=then, offer=lease)
    # There is no row if a claim has locked the subscription.
    has_room = any(enabled and counted.rows[0][0] < window for enabled, window, _ in locked.rows)
    return ledger, answers
