"""The handler of `receiver consume` in benchmarks: one row for each result."""

from orbit.protocol.events.event import Event
from receiver.handler.call import Transaction


async def on_result(transaction: Transaction, event: Event) -> None:
    """Record the result."""
    row = {"task_id": event.task_id, "state": event.state}
    await transaction.execute("INSERT INTO orders (task_id, state) VALUES (:task_id, :state)", row)
