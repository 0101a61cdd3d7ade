"""The handlers of `receiver consume` in benchmarks: one row for each result."""

from orbit.protocol.events.event import Event
from receiver import Router, Transaction

batches = Router()
payments = Router()


async def on_result(transaction: Transaction, event: Event) -> None:
    """Record the result."""
    row = {"task_id": event.task_id, "state": event.state}
    await transaction.execute("INSERT INTO orders (task_id, state) VALUES (:task_id, :state)", row)


async def with_name(transaction: Transaction, event: Event) -> None:
    """The same under a lock, whose name no other call has."""
    await transaction.lock(event.task_id)
    await on_result(transaction, event)


@batches.on("*", batch=True)
async def on_results(transaction: Transaction, events: list[Event]) -> None:
    """Record the results with one statement."""
    rows = [{"task_id": event.task_id, "state": event.state} for event in events]
    await transaction.execute("INSERT INTO orders (task_id, state) VALUES (:task_id, :state)", rows)


@payments.on("*", batch=True)
async def pay_many(transaction: Transaction, events: list[Event]) -> None:
    """Mark the orders as paid, with one statement."""
    keys = [event.key for event in events]
    await transaction.execute("UPDATE placed SET paid = TRUE WHERE order_key IN (:keys)", {"keys": keys})
