"""What a result does to the shop. Both functions run in the transaction that stores the event."""

from examples.shop.models import Order
from receiver import Event, Transaction, outbox


async def on_result(transaction: Transaction, event: Event) -> None:
    # The key exists before the task, and a manual retry keeps it. A success is final.
    await transaction.execute(
        "UPDATE orders SET state = :state WHERE order_key = :key AND state <> 'SUCCEEDED'",
        {"key": event.key, "state": event.state},
    )


async def on_result_with_webhook(transaction: Transaction, event: Event) -> None:
    order = await transaction.session.get(Order, event.key or "", with_for_update=True)
    if order is None or order.state == "SUCCEEDED":
        return
    await on_result(transaction, event)
    if event.state == "SUCCEEDED":
        # Orbit repeats this task if the warehouse does not accept it.
        task = outbox.task(
            "shop.webhook", {"paid": event.key}, key=f"paid-{event.key}", idempotent=True, max_attempts=50
        )
        await transaction.execute(task)
