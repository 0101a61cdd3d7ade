"""The handler of docs/inbox.md, as it is printed there."""
# ruff: noqa: ANN001, ANN201


async def on_result(transaction, event):
    # A manual retry has the same key, so a late failure must not overwrite its success.
    change = "UPDATE orders SET state = IF(state = 'SUCCEEDED', state, :state) WHERE order_key = :key"
    if not await transaction.execute(change, {"key": event.key, "state": event.state}):
        raise LookupError("no such order")
