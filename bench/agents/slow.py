"""An async handler that mostly waits."""

from bench.harness.calls import RECORD, slow_call
from orbit.protocol.events.event import Event
from receiver import Transaction


async def on_result(transaction: Transaction, event: Event) -> None:
    """Take a lock whose name no other call has, sleep, and insert one row."""
    await transaction.lock(event.task_id)
    await transaction.execute(RECORD, await slow_call(event.task_id))
