"""Functions for tests of `receiver reprocess --rebuild`. Each that adds shows a result that it gets twice."""

import os
from pathlib import Path

from tests.support.processes.waiting import until

TOTALS = "CREATE TABLE totals (name VARCHAR(64) PRIMARY KEY, total INT NOT NULL)"


async def adds(transaction, event):
    """At the key GATE_AT, create the file GATE, and wait until the test removes it. Fail at the key FAIL_AT."""
    if event.key == os.environ.get("GATE_AT", ""):
        gate = Path(os.environ["GATE"])
        gate.touch()
        await until(lambda: not gate.exists())
    if event.key == os.environ.get("FAIL_AT", ""):
        raise KeyError
    await transaction.execute(
        "INSERT INTO totals (name, total) VALUES ('all', 1) ON DUPLICATE KEY UPDATE total = total + 1"
    )


async def adds_and_runs(transaction, event):
    await adds(transaction, event)
    await transaction.execute(os.environ["STATEMENT"])


async def mails(transaction, _event):
    from receiver import App

    await transaction.execute(App().task("mail")(lambda _: None).statement())


async def updates(transaction, _event):
    await transaction.execute("UPDATE totals SET total = total + 1")


async def with_lines(transaction, event):
    await adds(transaction, event)
    transaction.execute_later("INSERT INTO `lines` (name) SELECT 'all'")


async def submits(transaction, event):
    from receiver import outbox  # the other functions also run without the features

    await adds(transaction, event)
    await transaction.execute(outbox.task("receipt", {}, key=f"receipt-{event.key}"))


def reads_first(transaction, event):
    """The first result gives no row."""
    if event.key == "k0":
        return
    if transaction.fetch("SELECT 1 FROM totals"):
        transaction.execute("UPDATE totals SET total = total + 1")
    else:
        transaction.execute("INSERT INTO totals VALUES ('all', 1)")


async def notes(transaction, event):
    if event.key == os.environ.get("FAIL_AT", ""):
        raise KeyError
    await transaction.execute("INSERT INTO notes (task_key, said) VALUES (:key, 'rebuilt')", {"key": event.key})
