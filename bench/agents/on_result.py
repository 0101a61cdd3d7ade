"""The handlers of `receiver consume` in benchmarks: one row for each result."""

from orbit.protocol.events.event import Event
from receiver import Router, Transaction, outbox

batches = Router()
payments = Router()


async def on_result(transaction: Transaction, event: Event) -> None:
    """Record the result."""
    row = {"task_id": event.task_id, "state": event.state}
    await transaction.execute("INSERT INTO orders (task_id, state) VALUES (:task_id, :state)", row)


@batches.on("*", batch=True)
async def on_results(transaction: Transaction, events: list[Event]) -> None:
    """Record the results with one statement."""
    rows = [{"task_id": event.task_id, "state": event.state} for event in events]
    await transaction.execute("INSERT INTO orders (task_id, state) VALUES (:task_id, :state)", rows)


async def on_known_result(transaction: Transaction, event: Event) -> None:
    """Record the result in its order. Raise LookupError if there is none."""
    row = {"task_id": event.task_id, "state": event.state}
    if not await transaction.execute("UPDATE orders SET state = :state WHERE task_id = :task_id", row):
        raise LookupError


async def pay(transaction: Transaction, event: Event) -> None:
    """Mark the order as paid."""
    await transaction.execute("UPDATE placed SET paid = TRUE WHERE order_key = :key", {"key": event.key})


@payments.on("*", batch=True)
async def pay_many(transaction: Transaction, events: list[Event]) -> None:
    """Mark the orders as paid, with one statement."""
    keys = [event.key for event in events]
    await transaction.execute("UPDATE placed SET paid = TRUE WHERE order_key IN (:keys)", {"keys": keys})


async def chain(transaction: Transaction, event: Event) -> None:
    """Submit another task."""
    await transaction.execute(outbox.task("nobody", {}, key=f"after-{event.task_id}"))
