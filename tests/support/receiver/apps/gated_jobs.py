"""An App whose tasks wait for files, so that a test decides when they end."""

import os
import time
from pathlib import Path

from receiver import App

FOLDER_VARIABLE = "GATES"
_NOTE = "INSERT INTO notes (task_key, said) VALUES (:key, :said)"

app = App(concurrency=32)


def _pass(gate, mark):
    """Leave a line in the file `calls`, and wait until the file `gate` exists."""
    folder = Path(os.environ[FOLDER_VARIABLE])
    with (folder / "calls").open("a") as calls:
        calls.write(f"{mark}\n")
    while not (folder / gate).exists():
        time.sleep(0.05)


@app.task("ordinary")
def ordinary(gate: str) -> str:
    _pass(gate, "ordinary")
    return gate


@ordinary.on_success
def note(tx, event, gate):
    tx.execute(_NOTE, {"key": event.key, "said": gate})


@app.task("once", exactly_once=True)
def once(tx, gate: str) -> None:
    tx.execute(_NOTE, {"key": "once", "said": gate})
    _pass(gate, "once")


@app.task("quick")
def quick(gate: str) -> str:
    return gate


@quick.on_success
def note_slowly(tx, event, gate):
    tx.execute(_NOTE, {"key": "result", "said": gate})
    _pass(gate, "result")
