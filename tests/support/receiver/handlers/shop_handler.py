"""A handler as users write it: `RECEIVER_HANDLER=tests.support.receiver.handlers.shop_handler:on_result`."""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING

from receiver.core.settings import load_dsn
from tests.support.receiver.fixtures.manual_examples import engine_of

if TYPE_CHECKING:
    from orbit.sdk import Event
    from receiver.core.handler.call import Transaction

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


def on_own_connection(transaction, event):
    """The mistake of using the application's engine, in a thread that outlives the call."""

    def write():
        stored = "SELECT 1 FROM receiver_inbox WHERE event_id = %s FOR SHARE"  # it waits for the COMMIT
        with engine_of(load_dsn(os.environ)).begin() as connection:
            connection.connection.cursor().execute(stored, (event.event_id,))
            connection.exec_driver_sql("INSERT INTO orders (task_id, state) VALUES (%s, %s)", (event.task_id, "LATE"))

    transaction.fetch("SELECT 1 FROM orders")  # the call has its turn before the thread connects
    threading.Thread(target=write).start()


ACCOUNTS = (
    "CREATE TABLE accounts (id INT PRIMARY KEY, cents INT NOT NULL)",
    "CREATE TABLE Audit (task_id CHAR(32))",
    "CREATE TRIGGER audited AFTER INSERT ON orders FOR EACH ROW INSERT INTO Audit VALUES (NEW.task_id)",
    "INSERT INTO accounts VALUES (1, 0)",
)


async def credit(transaction: Transaction, event: Event) -> None:
    """Also write to two tables that no statement names first: through a join, and through a trigger."""
    await on_result(transaction, event)
    await transaction.execute(
        "UPDATE orders JOIN accounts ON accounts.id = 1 SET accounts.cents = accounts.cents + 1 WHERE task_id = :id",
        {"id": event.task_id},
    )


def _timed(function):
    """A decorator without `functools.wraps`. Its results all have the same name and line."""

    async def wrapper(transaction, event):
        await function(transaction, event)

    return wrapper


timed_result, timed_credit = _timed(on_result), _timed(credit)
