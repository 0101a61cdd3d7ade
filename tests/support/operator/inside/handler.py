"""The user's handler. Files in the folder SWITCHES make it fail or crash, so that no restore changes that."""

import json
import os
import signal
from pathlib import Path

from orbit.mysql.transaction import Stage, Transaction

TABLE = "CREATE TABLE bookings (result INT NOT NULL, corrections INT NOT NULL DEFAULT 0)"
"""Without a unique key, so that a second call leaves a second row."""
ERRORS = {"KeyError": KeyError, "ValueError": ValueError}
"""A switch `broken-NUMBER` has the name of one."""


async def on_result(transaction, event):
    await fill(transaction, event)
    number = _number_of(event)
    broken = _switch(f"broken-{number}")
    cause = broken.read_text() if broken.exists() else None
    with _switch(os.environ.get("CALLS", "calls")).open("a") as calls:
        calls.write(json.dumps([number, cause, "ROUNDS" in os.environ]) + "\n")
    if cause is not None:
        raise ERRORS[cause]


async def fill(transaction, event):
    await transaction.execute("INSERT INTO bookings (result) VALUES (:result)", {"result": _number_of(event)})


async def correct(transaction, event):
    """It counts its calls, to show that each takes effect once."""
    statement = "UPDATE bookings SET corrections = corrections + 1 WHERE result = :result"
    await transaction.execute(statement, {"result": _number_of(event)})


def _number_of(event):
    """The key is the number, except for a task's retry, which keeps the key."""
    renumbered = _switch(f"number-{event.task_id}")
    return int(renumbered.read_text() if renumbered.exists() else event.key)


def install_crash():
    """With the switch `crash`, a process dies when it has stored a result, before it can tell Orbit."""
    over = Transaction.over

    def over_or_crash(transaction, stage):
        if stage is Stage.COMMITTED and transaction.ran_application and _switch("crash").exists():
            os.kill(os.getpid(), signal.SIGKILL)
        over(transaction, stage)

    Transaction.over = over_or_crash


def _switch(name):
    return Path(os.environ["SWITCHES"], name)
