"""What the tests of restores and of routine work on the database share."""

import asyncio
from contextlib import asynccontextmanager

from receiver.commands.status import collect_status
from receiver.settings import load_consume_settings
from tests.support.database.admin import named_rows as sql
from tests.support.receiver import business
from tests.support.receiver.process import (
    ReceiverProcess,
    cancelled_task,
    message,
)

HANDLER = {"RECEIVER_HANDLER": f"{business.__name__}:on_result"}
BACK = message("missing events are back")


async def credit_wallet(transaction, event):
    """A handler that loses its credit without an error if the table is still empty."""
    await transaction.execute("UPDATE wallets SET credits = credits + 1")


def hasty(variables, *options):
    return ReceiverProcess("consume", *options, variables=variables, module="tests.support.receiver.hasty")


def eager(variables, *options):
    return ReceiverProcess("consume", *options, variables=variables, module="tests.support.receiver.eager")


async def orders(dsn):
    return {row["task_id"]: row["results"] for row in await sql(dsn, "SELECT * FROM orders")}


async def problems(variables):
    return " ".join((await collect_status(load_consume_settings(variables), None))["problems"])


@asynccontextmanager
async def traffic(api):
    """Cause one result after the other until the context ends. Yield the growing list of their tasks."""
    tasks, ending = [], asyncio.Event()

    async def cause():
        while not ending.is_set():
            tasks.append(await cancelled_task(api))

    running = asyncio.create_task(cause())
    try:
        yield tasks
    finally:
        ending.set()
        await running
