"""A handler as users write it: `RECEIVER_HANDLER=tests.support.receiver.business:on_result`."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from receiver.settings import load_dsn
from tests.support.receiver.library import engine_of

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


def generator(transaction: Transaction, event: Event):
    """Not a handler, because a call runs nothing of it."""
    yield


NUMBER = 1


def on_own_connection(_transaction, event):
    """The mistake of using the application's engine."""
    with engine_of(load_dsn(os.environ)).begin() as connection:
        connection.exec_driver_sql("INSERT INTO orders (task_id, state) VALUES (%s, %s)", (event.task_id, event.state))
