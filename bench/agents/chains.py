"""An app with chains of empty tasks. Each result function inserts a row, and submits the chain's next task."""

import os
import time
from typing import Final

from msgspec import Struct

from receiver import App, Event, Transaction

STEPS: Final = 3

app = App()


class Step(Struct, frozen=True):
    """`ended` is the wall clock time at which the step's task has returned."""

    chain: int
    number: int = 0
    ended: float = 0


@app.task("chains.step", idempotent=True, max_attempts=3)
async def run_step(step: Step) -> Step:
    """Do nothing."""
    return Step(step.chain, step.number, time.time())


@run_step.on_success
async def record(transaction: Transaction, _event: Event, step: Step) -> None:
    """Record how long the result has taken to get here."""
    await transaction.execute(
        "INSERT INTO steps (chain, number, pid, delay_s) VALUES (:chain, :number, :pid, :delay_s)",
        {"chain": step.chain, "number": step.number, "pid": os.getpid(), "delay_s": time.time() - step.ended},
    )
    if step.number + 1 < STEPS:
        await transaction.execute(run_step.statement(Step(step.chain, step.number + 1)))
