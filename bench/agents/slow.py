"""Async handlers that mostly wait."""

from bench.harness.calls import RECORD, slow_call
from orbit.protocol.events.event import Event
from receiver import Transaction


async def on_result(transaction: Transaction, event: Event) -> None:
    """Sleep, and insert one row."""
    await transaction.execute(RECORD, await slow_call(event.task_id))


async def with_name(transaction: Transaction, event: Event) -> None:
    """The same under a lock, whose name no other call has."""
    await transaction.lock(event.task_id)
    await on_result(transaction, event)
