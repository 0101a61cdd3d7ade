"""A handler as users write it: `RECEIVER_HANDLER=tests.support.receiver.business:on_result`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit.sdk import Event
    from receiver.handler.call import Transaction

TABLE = "CREATE TABLE orders (task_id CHAR(32) PRIMARY KEY, state VARCHAR(32) NOT NULL, results INT NOT NULL DEFAULT 1)"


async def on_result(transaction: Transaction, event: Event) -> None:
    """Count the results of an order."""
    await transaction.execute(
        "INSERT INTO orders (task_id, state) VALUES (:task_id, :state) AS new"
        " ON DUPLICATE KEY UPDATE state = new.state, results = results + 1",
        {"task_id": event.task_id, "state": event.state},
    )


def ordinary(transaction: Transaction, event: Event) -> None:
    """Not a handler, because it is not async."""


NUMBER = 1
