"""The handler of docs/inbox.md, as it is printed there."""
# ruff: noqa: ANN001, ANN201


async def on_result(transaction, event):
    change = "UPDATE orders SET state = :state WHERE order_key = :key"
    if not await transaction.execute(change, {"key": event.key, "state": event.state}):
        raise LookupError("no such order")
