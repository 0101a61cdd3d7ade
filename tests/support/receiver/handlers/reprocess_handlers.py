"""Handlers for tests of `receiver reprocess`."""

import os
from dataclasses import replace
from pathlib import Path

from tests.support.processes.waiting import until


async def fixed(transaction, event):
    await transaction.execute(
        "INSERT INTO orders VALUES (:name, :result) ON DUPLICATE KEY UPDATE result = :result",
        {"name": event.key or event.task_id, "result": event.result},
    )


async def buggy(transaction, event):
    await fixed(transaction, replace(event, result="wrong"))


async def counted(transaction, event):
    """At the result GATE_AT, create the file GATE once, and wait until the test removes it."""
    if event.result == os.environ.get("GATE_AT"):
        del os.environ["GATE_AT"]
        gate = Path(os.environ["GATE"])
        gate.touch()
        await until(lambda: not gate.exists())
    await fixed(transaction, event)
    transaction.execute_later("INSERT INTO calls (event_id) VALUES (:id)", {"id": event.event_id})


async def failing(transaction, event):
    await counted(transaction, event)
    raise ValueError("private")


async def locking(transaction, event):
    await transaction.lock("orders")
    await fixed(transaction, event)


def long_winded(_transaction, _event):
    raise ValueError("first\n" + "x\n" * 100_000 + "last")
