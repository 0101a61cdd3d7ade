"""An App whose result functions update one row. One records its and its task's delay, and one holds the row's lock."""

import os
import time
from pathlib import Path

from receiver import App

FOLDER_VARIABLE = "GATES"
SCHEMA = (
    "CREATE TABLE stock (id INT PRIMARY KEY, count INT NOT NULL)",
    "INSERT INTO stock VALUES (1, 0)",
    "CREATE TABLE waits (number INT PRIMARY KEY, task_s DOUBLE NOT NULL, result_s DOUBLE NOT NULL)",
)
COUNT = "UPDATE stock SET count = count + 1 WHERE id = 1"

app = App()


@app.task("timed", idempotent=True, max_attempts=10)
def timed(order: dict) -> dict:
    return order | {"task_s": time.time() - float(order["sent_at"])}


@timed.on_success
def note_delay(tx, event, order: dict):
    if order["counts"]:
        tx.execute(COUNT)
    waited = {"number": order["number"], "task_s": order["task_s"], "result_s": time.time() - float(order["sent_at"])}
    tx.execute("INSERT INTO waits VALUES (:number, :task_s, :result_s)", waited)


@app.task("holding", idempotent=True, max_attempts=10)
def holding() -> None:
    pass


@holding.on_success
def hold(tx, event):
    """Lock the row, leave a file that is named after this process, and wait for the file `open`."""
    folder = Path(os.environ[FOLDER_VARIABLE])
    tx.execute(COUNT)
    (folder / f"{os.getpid()}.pid").touch()
    while not (folder / "open").exists():
        time.sleep(0.05)
