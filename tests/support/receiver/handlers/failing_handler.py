"""A handler that fails for the keys that match a row of the table `broken`."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from tests.support.receiver.handlers import shop_handler

if TYPE_CHECKING:
    from orbit.sdk import Event
    from receiver import Transaction

TABLES = (shop_handler.TABLE, "CREATE TABLE broken (pattern VARCHAR(128) PRIMARY KEY, other BOOL NOT NULL DEFAULT 0)")


async def on_result(transaction: Transaction, event: Event) -> None:
    """Count the results of an order, or fail with one of two causes."""
    await shop_handler.on_result(transaction, event)
    found = await transaction.fetch("SELECT other FROM broken WHERE :key LIKE pattern", {"key": event.key})
    for (other,) in found:
        if other:
            raise ValueError
        raise KeyError


async def with_variable(transaction: Transaction, event: Event) -> None:
    """Also fail at once in a process that lacks SHOP_NAME."""
    assert os.environ["SHOP_NAME"]
    await on_result(transaction, event)
