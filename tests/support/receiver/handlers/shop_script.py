"""A script that starts a `Receiver` with its own function, and stops it again."""

import asyncio

from receiver import Receiver


async def on_result(transaction, event):
    await transaction.execute("INSERT INTO orders (task_id, results) VALUES (:id, 1)", {"id": event.task_id})


async def main():
    async with Receiver(on_result):
        pass


if __name__ == "__main__":
    asyncio.run(main())
