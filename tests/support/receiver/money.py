"""A result handler that fails for a currency without a rate."""


def in_euros(cents, currency, rates):
    return cents * rates[currency]


async def on_result(transaction, event):
    payment = event.result_as(dict)
    rates = dict(await transaction.fetch("SELECT currency, rate FROM rates"))
    cents = in_euros(payment["cents"], payment["currency"], rates)
    await transaction.execute("INSERT INTO payments VALUES (:key, :cents)", {"key": event.key, "cents": cents})
