"""The application of an embedded run. Each order leads to three tasks, and each of these to one row in `effects`.

A fourth task has no function for its result, which can therefore wait for its group.
"""

import os
import time
from pathlib import Path

from receiver import App
from tests.support.chaos.work import CALLS_VARIABLE

TABLES = (
    "CREATE TABLE placed (number INT PRIMARY KEY)",
    # Without a unique key, so that MySQL does not hide a second row.
    "CREATE TABLE effects (id BIGINT AUTO_INCREMENT PRIMARY KEY, task VARCHAR(16) NOT NULL, number INT NOT NULL)",
)
_EFFECT = "INSERT INTO effects (task, number) VALUES (:task, :number)"
_WORKER = os.getpid()  # a child process inherits it

app = App(concurrency=16, defaults={"max_attempts": 100})


@app.task("credit", exactly_once=True)
def credit(tx, number: int) -> None:
    tx.execute(_EFFECT, {"task": "credit", "number": number})
    tx.execute(mail.statement(number))


@app.task("mail", idempotent=True)
async def mail(number: int) -> int:
    return number


@app.task("ship")
def ship(number: int) -> int:
    """It must not run twice. Some calls last until their lease was renewed."""
    with Path(os.environ[CALLS_VARIABLE]).open("a") as calls:
        calls.write(f"{number} {_WORKER}\n")
    time.sleep(12.0 if number % 20 == 1 else number % 4 * 0.3)
    return number


@app.task("count", idempotent=True)
async def count(number: int) -> int:
    return number


@mail.on_success
def mailed(tx, event, number):
    tx.execute(_EFFECT, {"task": "mail", "number": number})


@ship.on_success
def shipped(tx, event, number):
    tx.execute(_EFFECT, {"task": "ship", "number": number})
