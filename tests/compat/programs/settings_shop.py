"""A user's handler that notes the clock and the mode of its session."""


async def on_result(transaction, event):
    await transaction.execute(
        "INSERT INTO sessions VALUES (:key, TIMESTAMPDIFF(HOUR, UTC_TIMESTAMP(), NOW()), @@sql_mode)",
        {"key": event.key},
    )
