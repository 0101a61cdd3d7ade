"""A result handler that fails for an unknown currency, a refund that is too large, and a missing customer."""

from dataclasses import replace


async def on_result(transaction, event):
    rates = dict(await transaction.fetch("SELECT currency, rate FROM rates"))
    kind, currency, _ = event.key.split("-")
    cents = 100 * rates[currency]
    if kind == "refund":
        raise ValueError("the refund is larger than the payment")
    customer = None if kind == "guest" else "a customer"
    await transaction.execute(
        "INSERT INTO payments VALUES (:key, :customer, :cents)",
        {"key": event.key, "customer": customer, "cents": cents},
    )


async def with_dollars(transaction, event):
    """The next release, which ends the first cause."""
    await on_result(transaction, replace(event, key=event.key.replace("USD", "EUR") + "$" * ("USD" in event.key)))
