"""The App that most tests run. Each result function adds a row to `notes`, so a doubled call would show."""

import os
import time
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

from orbit.sdk import TaskContext, WorkerFailure
from receiver import App

SCHEMA = "CREATE TABLE notes (number INT AUTO_INCREMENT PRIMARY KEY, task_key VARCHAR(128), said VARCHAR(128))"
_NOTE = "INSERT INTO notes (task_key, said) VALUES (:key, :said)"

app = App()


@dataclass
class Charge:
    cents: int


@dataclass
class Receipt:
    euros: Decimal


@app.task("jobs.charge")
def charge(order: Charge) -> Receipt:
    return Receipt(Decimal(order.cents) / 100)


@charge.on_success
def paid(tx, event, receipt):
    tx.execute(_NOTE, {"key": event.key, "said": repr(receipt.euros)})
    tx.execute(mail.statement(key=f"mail-{event.key}"))


@app.task("jobs.mail")
async def mail():
    return "sent"


@mail.on_success
async def mailed(tx, event, answer: str | None):
    await tx.execute(_NOTE, {"key": event.key, "said": answer})


@app.task("jobs.unheard")
def unheard(payload):
    return payload


@app.task("jobs.moody")
def moody(ends: list[str], context: TaskContext):
    """Each attempt ends as the payload says."""
    match ends[context.attempt_number - 1]:
        case "raise":
            raise ZeroDivisionError
        case "fail" | "retry" as how:
            raise WorkerFailure("NO", retryable=how == "retry", details={"attempt": context.attempt_number})
        case "junk":
            return object()
    return context.attempt_number


@moody.on_success
@moody.on_failure
def ended(tx, event):
    result = event.result if event.state != "NEEDS_REVIEW" else None
    tx.execute(_NOTE, {"key": event.key, "said": f"{event.state} {event.error_code} {result} {event.effect_uncertain}"})


@app.task("jobs.call", queue_name="slow", retry_on=ConnectionRefusedError, max_attempts=5)
def call(refusals: int, context: TaskContext):
    if context.attempt_number <= refusals:
        raise ConnectionRefusedError("private")
    return context.attempt_number


@app.task("jobs.block")
async def block(folder: str):
    """Blocks the worker's event loop, as a careless task does."""
    Path(folder, "begun").touch()
    while not Path(folder, "go").exists():
        time.sleep(0.02)


if cron := os.environ.get("JOBS_CRON"):
    app.task(os.environ.get("JOBS_SCHEDULE", "jobs.nightly"), cron=cron, payload=7)(lambda number: number)
