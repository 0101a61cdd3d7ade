"""The apps of `receiver work` in benchmarks: a task that does nothing, and whose result pays its order."""

from typing import Any

from bench.agents.on_result import pay
from orbit.sdk import Event
from receiver import App, SyncTransaction

app = App(concurrency=32)


@app.task("bench")
async def nothing(_payload: dict[str, Any]) -> bool:
    """Succeed at once."""
    return True


nothing.on_success(pay)

plain = App(concurrency=32, processes=True)


@plain.task("bench")
def nothing_in_child(_payload: dict[str, Any]) -> bool:
    """Succeed at once."""
    return True


@nothing_in_child.on_success
def pay_in_thread(tx: SyncTransaction, event: Event) -> None:
    """Mark the order as paid."""
    tx.execute("UPDATE placed SET paid = TRUE WHERE order_key = :key", {"key": event.key})
